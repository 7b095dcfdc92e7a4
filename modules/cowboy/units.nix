# The two units of an agent: the daemon, which has the ledger and a Redis identity, and the
# runner, which has the agent's user and starts its runs.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.cowboy;
  derived = import ./derived.nix { inherit lib cfg; };
  hardening = import ./hardening.nix;
  inherit (derived) agents names paths;
  inherit (derived) redisClient;
  redis = lib.optional derived.localRedis derived.units.redis;

  cowboy = lib.getExe' cfg.package "cowboy";
  metricsDirectory = cfg.metrics.directory;
  hasMetrics = metricsDirectory != null;
  metricsGroup = "corral-metrics";
  each = f: lib.mkMerge (lib.mapAttrsToList f agents);

  # Checked by the program that reads it, when it is built.
  sourcesFile =
    agent:
    pkgs.runCommand "cowboy-${agent}-sources.json"
      {
        text = derived.sourcesText agent;
        passAsFile = [ "text" ];
        preferLocalBuild = true;
        nativeBuildInputs = [ cfg.package ];
      }
      ''
        cowboy check-config "$textPath"
        cp "$textPath" "$out"
      '';

  settings =
    options:
    options.settings
    // {
      config_dir = paths.config;
      state_dir = paths.state;
      runtime_dir = paths.runtime;
      runner_dir = derived.runnerRuntime;
      redis_url = derived.redisUrl;
    }
    // lib.optionalAttrs hasMetrics { metrics_dir = metricsDirectory; };
  settingsText = options: builtins.toJSON (settings options) + "\n";

  # A restart of the runner interrupts its turns, so only the configuration that it uses counts.
  runnerTrigger =
    agent: options:
    builtins.toJSON {
      sources = lib.mapAttrs (_: source: {
        inherit (source) runner;
        progress = source.progress or null;
        schedule_tool = source.schedule_tool or null;
        late_output = source.late_output or null;
        late_per_hour_max = source.late_per_hour_max or null;
        attachments_max_bytes = source.attachments_max_bytes or null;
      }) derived.topology.agents.${agent}.sources;
      settings = lib.filterAttrs (name: _: !lib.hasPrefix "redis_" name && name != "metrics_dir") (
        settings options
      );
    };

  defaults = set: lib.mapAttrs (_: lib.mkDefault) (lib.filterAttrs (_: value: value != null) set);
  certificates = "/etc/ssl/certs/ca-certificates.crt";

  runDefaults = options: {
    # A login shell would have these programs. They come last, after NixOS's defaults for a unit.
    path = lib.mkOrder 2000 [
      "/etc/profiles/per-user/${options.user}"
      "/run/current-system/sw"
    ];
    environment = defaults {
      # Otherwise /etc/profile replaces PATH in a login shell, which Codex uses for each command.
      __NIXOS_SET_ENVIRONMENT_DONE = "1";
      NODE_EXTRA_CA_CERTS = certificates;
      SHELL = "${pkgs.bash}/bin/bash";
      SSL_CERT_FILE = certificates;
    };
    serviceConfig = defaults {
      CPUQuota = options.resources.cpuQuota;
      MemoryMax = options.resources.memoryMax;
      MemorySwapMax = lib.mapNullable (_: 0) options.resources.memoryMax;
      TasksMax = options.resources.tasksMax;
    };
  };

  # Files in /dev/shm count against the memory limit until they are deleted, so by default they may
  # fill only a quarter of it.
  sharedMemorySize =
    { memoryMax, sharedMemoryMax, ... }:
    let
      parts = builtins.match "([0-9.]+)(.)" (if memoryMax == null then "100%" else memoryMax);
      quarter = builtins.fromJSON (lib.head parts) / 4.0;
      kibibytes = {
        M = 1024;
        G = 1024 * 1024;
        T = 1024 * 1024 * 1024;
      };
    in
    if sharedMemoryMax != null then
      sharedMemoryMax
    else if lib.last parts == "%" then
      "${toString (builtins.ceil quarter)}%"
    else
      "${toString (builtins.ceil (quarter * kibibytes.${lib.last parts}))}K";

  common = import ../common/unit.nix;

  daemon =
    agent: options:
    let
      user = names.daemonUser agent;
      redisPassword = (derived.corral.credentials.ofAgent agent).redis-password;
    in
    {
      ${derived.serviceName (names.daemonUnit agent)} = lib.mkMerge [
        common
        derived.redisNetwork
        derived.holder
        {
          description = "cowboy, the daemon of agent ${agent}";
          wants = redis ++ [ (names.runnerUnit agent) ];
          after = redis;
          restartTriggers = [
            (sourcesFile agent)
            (settingsText options)
          ];
          environment = {
            COWBOY_CONFIG = "/etc/cowboy/${agent}/settings.json";
          }
          // redisClient.variables (redisClient.settings (names.daemonUnit agent))
          # This user may call `cowboy reply` and `cowboy post`.
          // lib.optionalAttrs (derived.wakes options || derived.posts options) {
            COWBOY_RUNNER_USER = options.user;
          };
          serviceConfig = hardening.daemon // redisClient.network // {
            ExecStart = "${cowboy} run ${agent}";
            User = user;
            Group = user;
            LoadCredential = [
              (derived.loadCredential "redis-password" redisPassword)
            ]
            ++ redisClient.loadCredential;
            StateDirectory = "cowboy/${agent}";
            StateDirectoryMode = "0700";
            SupplementaryGroups = lib.optional hasMetrics metricsGroup;
            ReadWritePaths = [
              (derived.daemonDirectory agent)
            ]
            ++ lib.optional hasMetrics metricsDirectory;
          };
        }
      ];
    };

  runner =
    agent: options:
    let
      isolation = " --isolation=/etc/cowboy/${agent}/isolation.json";
    in
    {
      ${derived.serviceName (names.runnerUnit agent)} = lib.mkMerge [
        common
        derived.membership
        (runDefaults options)
        {
          description = "cowboy, the runner of agent ${agent}";
          path =
            options.path
            ++ [ pkgs.bash ]
            ++ lib.optional (derived.clones options) pkgs.git
            ++ lib.optional (derived.posts options || options.isolate) cfg.package;
          restartTriggers = [ (runnerTrigger agent options) ];
          environment = {
            COWBOY_CONFIG = "/etc/cowboy/${agent}/settings.json";
            # This unit's environment is the agent's: its path, files and credentials.
            COWBOY_RUNS_INHERIT = "true";
            COWBOY_CHANNELS_DIR =
              options.settings.channels_dir or "${derived.agentHome agent}/channels";
            COWBOY_DAEMON_USER = names.daemonUser agent;
          };
          serviceConfig = hardening.runner // lib.optionalAttrs options.isolate hardening.bwrap // {
            ExecStart = "${cowboy} runner ${agent}" + lib.optionalString options.isolate isolation;
            User = options.user;
            EnvironmentFile = options.environmentFiles;
            LoadCredential = lib.mapAttrsToList (name: file: "${name}:${file}") (
              derived.runnerCredentials options
            );
            StateDirectory = "cowboy-agents/${agent}";
            StateDirectoryMode = "0700";
            TemporaryFileSystem = [
              "/dev/shm:mode=1777,nosuid,size=${sharedMemorySize options.resources}"
            ];
            WorkingDirectory = derived.agentHome agent;
          };
        }
      ];
    };

  users =
    agent: options:
    {
      ${names.daemonUser agent} = {
        isSystemUser = true;
        group = names.daemonUser agent;
        description = "Daemon of the agent ${agent}";
      };
    }
    // lib.optionalAttrs options.createUser {
      ${options.user} = {
        isSystemUser = true;
        group = options.user;
        home = derived.agentHome agent;
        description = "Agent ${agent}";
      };
    };

  groups =
    agent: options:
    {
      ${names.daemonUser agent} = { };
    }
    // lib.optionalAttrs options.createUser { ${options.user} = { }; };

  etc = agent: options: {
    "cowboy/${agent}/sources.json".source = sourcesFile agent;
    "cowboy/${agent}/settings.json".text = settingsText options;
  };

  # Anyone may enter the daemon's directory, because its sockets check the peer's uid. The runner's
  # directory is private to both units, and keeps run records across restarts.
  directories = agent: options: {
    ${derived.daemonDirectory agent}.d = {
      mode = "0755";
      user = names.daemonUser agent;
      group = names.daemonUser agent;
    };
    ${derived.runnerRuntime}.d = {
      mode = "0755";
      user = "root";
      group = "root";
    };
    ${derived.runnerDirectory agent}.d = {
      mode = "0710";
      inherit (options) user;
      group = names.daemonUser agent;
    };
  };
in
{
  config = lib.mkIf cfg.enable {
    services.corral.watchedSecrets = each (
      agent: options: {
        ${derived.serviceName (names.daemonUnit agent)} = redisClient.files;
        ${derived.serviceName (names.runnerUnit agent)} = derived.runnerSecrets options;
      }
    );
    environment.etc = each etc;
    environment.systemPackages = [ cfg.package ];
    systemd.services = lib.mkMerge [
      (each daemon)
      (each runner)
    ];
    systemd.tmpfiles.settings."10-cowboy" = lib.mkMerge [
      (each directories)
      (lib.mkIf hasMetrics {
        # The sticky bit stops one service from replacing another's file.
        ${metricsDirectory}.d = {
          mode = "1775";
          user = "root";
          group = metricsGroup;
        };
      })
    ];
    users.users = lib.mkMerge (lib.mapAttrsToList users derived.withUsers);
    users.groups = lib.mkMerge (
      lib.mapAttrsToList groups derived.withUsers
      ++ [ (lib.mkIf hasMetrics { ${metricsGroup} = { }; }) ]
    );
  };
}
