# The unit that creates the declared users and their direct chats.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  inherit (config.services) a2a-bridge matrix-synapse;
  cfg = config.services.corral.public;
  inherit (a2a-bridge.database) urlFile;
  bridge = import ../bridge/derived.nix { inherit lib config; };

  credential = name: "/run/credentials/corral-users.service/${name}";
  names = lib.attrNames cfg.users;
  program = lib.getExe' a2a-bridge.package "a2a-bridge";

  needed = [
    "a2a-bridge.service"
    "matrix-synapse.service"
  ];

  # In Synapse's runtime directory. registration_secret.py writes both before each start.
  secretSettings = "/run/matrix-synapse/corral-registration-secret.yaml";
  secretCopy = "/run/matrix-synapse/corral-registration-secret";
  python = pkgs.python3.withPackages (packages: [ packages.pyyaml ]);
  findSecret = pkgs.writeShellScript "corral-registration-secret" ''
    exec ${python}/bin/python3 ${./registration_secret.py} ${
      lib.escapeShellArgs (
        [
          "${matrix-synapse.dataDir}/registration-secret"
          secretSettings
          secretCopy
        ]
        ++ lib.remove secretSettings configFiles
      )
    }
  '';
  configFiles = map (file: "${file}") (
    [ matrix-synapse.configFile ] ++ matrix-synapse.extraConfigFiles
  );

  usersFile = pkgs.writeText "corral-users.json" (
    builtins.toJSON {
      registration_secret_file = credential "registration-secret";
      users = lib.mapAttrs (name: user: {
        inherit (user) admin;
        password_file = credential "password-${name}";
      }) cfg.users;
    }
  );
in
{
  config = lib.mkIf (cfg.enable && cfg.users != { } && a2a-bridge.enable) {
    services.matrix-synapse.extraConfigFiles = lib.mkBefore [ secretSettings ];
    # Last, because an earlier command may write one of the operator's files.
    systemd.services.matrix-synapse.serviceConfig.ExecStartPre = lib.mkAfter [ "${findSecret}" ];

    systemd.services.corral-users = {
      description = "Create the declared Matrix users and their direct chats";
      wantedBy = [ "multi-user.target" ];
      after = needed;
      restartTriggers = [ config.environment.etc."a2a-bridge/settings.json".source ];
      startLimitIntervalSec = 0;
      # Fail at once, because a switch waits for this unit. With `requires`, it would not retry.
      preStart = ''
        for unit in ${toString needed}; do
          if ! systemctl is-active --quiet "$unit"; then
            echo "$unit is not running; see journalctl -eu $unit" >&2
            exit 1
          fi
        done
      '';
      # Of the bridge's secrets, it needs only the appservice token and the ledger.
      environment = {
        BRIDGE_CONFIG = "/etc/a2a-bridge/settings.json";
        BRIDGE_ENCRYPTION_KEY = "not-the-encryption-key-of-the-bridge";
        BRIDGE_HS_TOKEN = "not-the-token-of-the-homeserver";
      };
      serviceConfig = import ../common/strict.nix // {
        Type = "oneshot";
        TimeoutStartSec = lib.mkDefault "5min";
        RemainAfterExit = true;
        Restart = "on-failure";
        RestartSec = "30s";
        ExecStart = "${program} create-users --timeout 60 ${usersFile}";
        User = bridge.user;
        LoadCredential = [
          "as-token:${bridge.tokenFile "as-token"}"
          "registration-secret:${secretCopy}"
        ]
        ++ lib.optional (urlFile != null) "database:${urlFile}"
        ++ map (name: "password-${name}:${cfg.users.${name}.passwordFile}") names;
        # A blank fallback, so that a password file can be deleted once its user exists.
        SetCredential = map (name: "password-${name}:\\n") names;
        RestrictAddressFamilies = [
          "AF_INET"
          "AF_INET6"
          "AF_UNIX"
        ];
      };
    };
  };
}
