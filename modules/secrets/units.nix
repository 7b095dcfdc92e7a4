# Redis passwords, generated at first boot or given as files. The ACL gets their hashes, and units
# get them through LoadCredential=.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.cowboy;
  derived = import ../cowboy/derived.nix { inherit lib cfg; };
  inherit (derived) paths;
  server = config.services.redis.servers.cowboy;

  inherit (cfg.redis) external;
  withWaitAof = lib.replaceStrings [ " +wait" ] [ " +wait +waitaof" ];
  acl = (if external.waitAof then withWaitAof else lib.id) (
    lib.concatLines (derived.corral.acl.lines derived.topology)
  );

  script = builtins.readFile ../common/read-secret.sh + builtins.readFile ./secrets.sh;

  # redis-cli reads a password from REDISCLI_AUTH, but a user name only from its arguments. With
  # this wrapper, `redis-cli -u "$REDIS_URL"` works and the password stays out of the process list.
  redisCli = pkgs.writeShellScriptBin "redis-cli" ''
    exec ${config.services.redis.package}/bin/redis-cli --user operator "$@"
  '';
  tools = lib.makeBinPath [
    redisCli
    pkgs.iproute2
    pkgs.jq
  ];
  operatorVariables = {
    REDIS_URL = derived.redisUrl;
  }
  // lib.optionalAttrs derived.localRedis { COWBOY_REDIS_NETNS = cfg.namespace.name; }
  // derived.redisClient.variables derived.redisClient.operatorSettings;
  operatorText = lib.concatLines (
    lib.mapAttrsToList (name: value: "export ${name}=${lib.escapeShellArg value}") operatorVariables
    ++ [ "export PATH=${tools}:$PATH" ]
  );

  table = lib.concatMapStrings (
    credential:
    let
      origin = if cfg.secrets.files ? ${credential} then "given" else "made";
    in
    "${credential} ${derived.secretFile credential} ${origin}\n"
  ) (lib.attrNames derived.credentials);

  files = map derived.secretFile (lib.attrNames derived.credentials);

  environment = {
    SECRETS = "/etc/cowboy/secrets.list";
    SECRETS_DIRECTORY = cfg.secrets.directory;
    ACL = "/etc/cowboy/redis.acl.in";
    ACL_FILE = derived.aclFile;
    ACL_OWNER =
      if derived.localRedis then "${server.user}:${server.group or server.user}" else "root:root";
    OPERATOR_OWNER = "root:root";
    OPERATOR_FILE = derived.environmentFile;
    OPERATOR_TEMPLATE = "${pkgs.writeText "operator-redis.env" operatorText}";
    SENTINEL_PASSWORD_FILE = external.sentinelPasswordFile;
  };

  # Sandbox of the units that run secrets.sh as root.
  hardening = import ../common/hardening.nix // {
    CapabilityBoundingSet = [
      "CAP_CHOWN"
      "CAP_DAC_READ_SEARCH"
      "CAP_FOWNER"
    ];
    MemoryDenyWriteExecute = true;
    PrivateNetwork = true;
    PrivateTmp = true;
    ProtectControlGroups = true;
    ProtectSystem = "strict";
    RestrictAddressFamilies = [ "AF_UNIX" ];
    RestrictNamespaces = true;
  };
in
{
  config = lib.mkIf cfg.enable {
    services.cowboy.operator.environmentFile = derived.environmentFile;

    # Tells the operator's commands about a non-default directory.
    environment.variables = lib.mkIf (paths.runtime != "/run/cowboy") {
      COWBOY_RUNTIME_DIR = paths.runtime;
      COWBOY_OPERATOR_ENV = derived.environmentFile;
    };

    environment.etc = {
      "cowboy/redis.acl.in".text = acl;
      "cowboy/secrets.list".text = table;
      # Tells `corral backup` that this host has no Redis data.
      "cowboy/external-redis" = lib.mkIf (!derived.localRedis) { text = "${derived.redisUrl}\n"; };
    };

    services.corral.watchedSecrets.cowboy-secrets = lib.remove null [
      external.sentinelPasswordFile
    ];

    systemd = {
      # Several units write below these, so none of them owns them.
      tmpfiles.settings."10-cowboy" = {
        ${paths.runtime}.d = {
          mode = "0755";
          user = "root";
          group = "root";
        };
        ${paths.state}.d = {
          mode = "0755";
          user = "root";
          group = "root";
        };
        ${cfg.secrets.directory}.d = {
          mode = "0700";
          user = "root";
          group = "root";
        };
      };

      # Applies a password file that was replaced or deleted.
      paths.cowboy-rotate = {
        description = "Watch the Redis password files";
        wantedBy = [ "multi-user.target" ];
        # By default a path unit is started before all services: that of the secrets, too.
        unitConfig.DefaultDependencies = false;
        after = [ derived.units.secrets ];
        before = [ "shutdown.target" ];
        conflicts = [ "shutdown.target" ];
        pathConfig = {
          PathChanged = files;
          Unit = "cowboy-rotate-trigger.service";
        };
      };

      services = {
        cowboy-secrets = {
          description = "Generate Redis passwords and the ACL";
          wantedBy = [ "multi-user.target" ];
          # A restart propagates to dependent units. A stop and a start would leave them stopped.
          stopIfChanged = false;
          startLimitIntervalSec = 0;
          restartTriggers = [
            acl
            table
          ];
          unitConfig.RequiresMountsFor = [ cfg.secrets.directory ];
          inherit environment script;
          serviceConfig = hardening // {
            Type = "oneshot";
            TimeoutStartSec = lib.mkDefault "5min";
            RemainAfterExit = true;
            ReadWritePaths = [
              paths.runtime
              cfg.secrets.directory
            ];
          };
        };

        # A path unit misses changes while its service runs. So that service does nothing, and the
        # check starts when it has ended. A change during a check queues another one.
        cowboy-rotate-trigger = {
          description = "Queue a check of the Redis passwords";
          after = [ "cowboy-rotate.service" ];
          unitConfig.OnSuccess = "cowboy-rotate.service";
          startLimitIntervalSec = 0;
          serviceConfig = hardening // {
            Type = "oneshot";
            TimeoutStartSec = lib.mkDefault "5min";
            ExecStart = "${pkgs.coreutils}/bin/true";
            CapabilityBoundingSet = "";
          };
        };
        cowboy-rotate = {
          description = "Apply changed Redis passwords";
          # The path unit misses a switched symlink, so this also runs at each activation.
          wantedBy = [ "multi-user.target" ];
          after = [ derived.units.secrets ];
          environment = environment // {
            RESTART = derived.units.secrets;
            HELD = "/run/cowboy-rotate/held";
          };
          path = [ config.systemd.package ];
          inherit script;
          serviceConfig = hardening // {
            Type = "oneshot";
            TimeoutStartSec = lib.mkDefault "5min";
            # A switch waits for one attempt. The next one resumes from the HELD file.
            Restart = "on-failure";
            RestartSec = "10s";
            # A malformed password, for which nothing was stopped.
            RestartPreventExitStatus = 1;
            RuntimeDirectory = "cowboy-rotate";
            RuntimeDirectoryPreserve = "yes";
          };
          startLimitIntervalSec = 0;
        };
      };
    };
  };
}
