# Units of the gateway: the token generator, the server, and a TCP proxy for `listen`.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.a2a-gateway;
  derived = import ./derived.nix { inherit lib config; };
  hardening = import ./hardening.nix;
  inherit (derived) user metricsDirectory;
  hasMetrics = metricsDirectory != null;

  tokens = "${derived.tokensUnit}.service";

  # Validated at build time by the program itself, without the real secrets.
  settingsFile =
    pkgs.runCommand "a2a-gateway-settings.json"
      {
        text = derived.settingsText;
        passAsFile = [ "text" ];
        preferLocalBuild = true;
        nativeBuildInputs = [ cfg.package ];
      }
      ''
        GATEWAY_CONFIG="$textPath" corral-gateway check-config
        cp "$textPath" "$out"
      '';

  listens = cfg.listen != [ ];
  proxy = "${config.systemd.package}/lib/systemd/systemd-socket-proxyd";

  # Its settings name the secrets that the running service has.
  operator = import ../common/operator.nix {
    inherit config lib pkgs;
    inherit (cfg) package;
    name = "corral-gateway";
    service = derived.unit;
    what = "gateway";
    variable = "GATEWAY_CONFIG";
    secrets = derived.redisClient.loadCredential;
  };

  # No start without the tokens.
  holder = {
    requires = [ tokens ];
    after = [ tokens ];
  };

  # Makes the gateway a client of each served source. This extends the agent submodule, because
  # defining agents here would recurse with the preset.
  served =
    { name, ... }:
    {
      sources = lib.mkIf (cfg.enable && derived.agents ? ${name}) {
        ${derived.agents.${name}.source} = {
          client.units = [ "${derived.unit}.service" ];
          progress = lib.mkDefault true;
          late_output = lib.mkDefault true;
          schedule_tool = lib.mkIf (config.services.a2a-bridge.enable or false) (
            lib.mkDefault true
          );
        };
      };
    };
in
{
  options.services.cowboy.agents = lib.mkOption {
    type = lib.types.attrsOf (lib.types.submodule served);
  };

  config = lib.mkIf cfg.enable {
    services.corral.watchedSecrets.${derived.unit} =
      lib.remove null (lib.catAttrs "tokenFile" (lib.attrValues derived.clients))
      ++ derived.redisClient.files;

    environment.etc = {
      "a2a-gateway/settings.json".source = settingsFile;
      # `corral backup` needs the wrapper, which switches to the gateway's user.
      "corral/path".text = "${operator}/bin";
    };
    environment.systemPackages = [ operator ];

    users.users.${user} = {
      isSystemUser = true;
      group = user;
      description = "A2A server in front of agents";
    };
    # Members of this group may connect to the socket.
    users.groups.${user} = { };

    systemd.sockets = lib.mkIf listens {
      ${derived.listenUnit} = {
        description = "Addresses of the gateway for other hosts";
        wantedBy = [ "sockets.target" ];
        listenStreams = cfg.listen;
        socketConfig = {
          # The private network may come up later.
          FreeBind = true;
          # Detect peers that lost power.
          KeepAlive = true;
          KeepAliveTimeSec = "60s";
          KeepAliveIntervalSec = "10s";
          KeepAliveProbes = 6;
        };
      };
    };

    systemd.services = lib.mkMerge [
      (lib.mkIf listens {
        ${derived.listenUnit} = {
          description = "TCP proxy to the gateway's socket";
          requires = [ "${derived.listenUnit}.socket" ];
          after = [
            "${derived.listenUnit}.socket"
            "${derived.unit}.service"
          ];
          serviceConfig = (import ./hardening-listen.nix) // {
            Type = "exec";
            ExecStart = "${proxy} ${derived.socket}";
            DynamicUser = true;
            # Members of this group may connect to the socket.
            SupplementaryGroups = [ user ];
            Restart = "on-failure";
          };
        };
      })
      {
        ${derived.tokensUnit} = {
          description = "Generate the gateway's client tokens";
          # A restart propagates to dependent units. A stop and a start would leave them stopped.
          stopIfChanged = false;
          startLimitIntervalSec = 0;
          environment.TOKENS = lib.concatStringsSep " " derived.made;
          unitConfig.RequiresMountsFor = [ derived.tokens ];
          script = builtins.readFile ../common/make-tokens.sh;
          # The kernel's random numbers are below /proc/sys.
          serviceConfig = removeAttrs hardening [ "ProcSubset" ] // {
            Type = "oneshot";
            TimeoutStartSec = lib.mkDefault "5min";
            RemainAfterExit = true;
            User = user;
            Group = user;
            StateDirectory = derived.tokensUnit;
            StateDirectoryMode = "0700";
            PrivateNetwork = true;
            RestrictAddressFamilies = [ "AF_UNIX" ];
          };
        };

        ${derived.unit} = lib.mkMerge [
          (import ../common/unit.nix)
          holder
          {
            description = "A2A server in front of agents";
            # It accepts messages while Redis is unavailable, so it is not ordered after Redis.
            restartTriggers = [ settingsFile ];
            environment.GATEWAY_CONFIG = "/etc/a2a-gateway/settings.json";
            serviceConfig = hardening // derived.redisClient.network // {
              ExecStart = "${lib.getExe' cfg.package "corral-gateway"} run";
              User = user;
              Group = user;
              LoadCredential = derived.loadCredential ++ derived.redisClient.loadCredential;
              StateDirectory = "a2a-gateway";
              StateDirectoryMode = "0700";
              RuntimeDirectory = "a2a-gateway";
              RuntimeDirectoryMode = "0750";
              SupplementaryGroups = lib.optional hasMetrics "corral-metrics";
              ReadWritePaths = lib.optional hasMetrics metricsDirectory;
            };
          }
        ];
      }
      # A local bridge needs its token and access to the socket.
      (lib.mkIf config.services.a2a-bridge.enable {
        a2a-bridge = lib.mkMerge [
          holder
          { serviceConfig.SupplementaryGroups = [ user ]; }
        ];
      })
    ];
  };
}
