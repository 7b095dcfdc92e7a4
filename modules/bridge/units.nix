# Units of the bridge and of its registration.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.a2a-bridge;
  derived = import ./derived.nix { inherit lib config; };
  hardening = import ./hardening.nix;
  inherit (derived) user;

  registration = "${derived.registrationUnit}.service";

  # Validated at build time by the program itself, without the real secrets.
  settingsFile =
    pkgs.runCommand "a2a-bridge-settings.json"
      {
        text = derived.settingsText;
        passAsFile = [ "text" ];
        preferLocalBuild = true;
        nativeBuildInputs = [ cfg.package ];
      }
      ''
        export BRIDGE_AS_TOKEN=not-the-token-of-the-bridge
        export BRIDGE_HS_TOKEN=not-the-token-of-the-homeserver
        export BRIDGE_ENCRYPTION_KEY=not-the-encryption-key-of-the-bridge
        export BRIDGE_DATABASE=postgresql:///not-the-database
        BRIDGE_CONFIG="$textPath" a2a-bridge check-config
        cp "$textPath" "$out"
      '';

  variable = name: lib.toUpper (lib.replaceStrings [ "-" ] [ "_" ] name);

  config' = "/etc/a2a-bridge/settings.json";
  program = lib.getExe' cfg.package "a2a-bridge";

  operator = import ../common/operator.nix {
    inherit config lib pkgs;
    inherit (cfg) package;
    name = "a2a-bridge";
    service = derived.unit;
    what = "bridge";
    variable = "BRIDGE_CONFIG";
    secrets = derived.loadCredentials derived.credentials;
    fallbacks = derived.blankCredentials;
  };

  # The bridge restarts with the registration. It only wants that unit, so that each automatic
  # restart retries a failed registration.
  holder = {
    wants = [ registration ];
    partOf = [ registration ];
    after = [ registration ];
  };
in
{
  config = lib.mkIf cfg.enable {
    environment.etc = {
      "a2a-bridge/settings.json".source = settingsFile;
      # `corral backup` adds these directories to PATH, so that it works from any unit.
      "corral/path" = lib.mkIf config.services.postgresql.enable {
        text = "${config.services.postgresql.package}/bin";
      };
    };
    environment.systemPackages = [
      operator
      config.services.cowboy.package # `corral`, also where there are no agents
    ];

    users.users.${user} = {
      isSystemUser = true;
      group = user;
      description = "Bridge from Matrix rooms to A2A agents";
    };
    users.groups.${user} = { };

    services.corral.watchedSecrets = derived.watched;

    systemd.services = {
      ${derived.registrationUnit} = {
        description =
          if derived.hasAccounts then
            "Generate the bridge's encryption key"
          else
            "Generate the bridge's tokens and registration";
        # A restart propagates to dependent units. A stop and a start would leave them stopped.
        stopIfChanged = false;
        startLimitIntervalSec = 0;
        restartTriggers = [ settingsFile ];
        path = [
          cfg.package
          pkgs.jq
        ];
        environment = {
          BRIDGE_CONFIG = config';
          # The registration does not depend on the database.
          BRIDGE_DATABASE = "postgresql:///not-the-database";
          BRIDGE_FORMER_GHOSTS_FILE = derived.ghostsFile;
          TOKENS = lib.concatStringsSep " " derived.made;
        }
        // lib.mapAttrs' (name: lib.nameValuePair "BRIDGE_${variable name}_FILE") (
          lib.genAttrs derived.made derived.tokenFile
        );
        unitConfig.RequiresMountsFor = [ derived.state ];
        script = lib.concatMapStrings builtins.readFile (
          [ ../common/make-tokens.sh ]
          ++ lib.optionals (!derived.hasAccounts) [
            ./ghosts.sh
            ./registration.sh
          ]
        );
        serviceConfig = hardening // {
          Type = "oneshot";
          TimeoutStartSec = lib.mkDefault "5min";
          RemainAfterExit = true;
          User = user;
          # Only this group can read the file.
          Group = derived.registrationGroup;
          LoadCredential = derived.loadCredentials derived.given;
          StateDirectory = "a2a-bridge";
          StateDirectoryMode = "0700";
          RuntimeDirectory = derived.registrationUnit;
          RuntimeDirectoryMode = "0750";
          RuntimeDirectoryPreserve = "yes";
          PrivateNetwork = true;
          RestrictAddressFamilies = [ "AF_UNIX" ];
        };
      };

      ${derived.unit} = lib.mkMerge [
        (import ../common/unit.nix)
        holder
        {
          description = "Bridge from Matrix rooms to A2A agents";
          # The setup creates the database, to which the bridge still writes during shutdown.
          after = [
            "network.target"
          ]
          ++ lib.optionals cfg.database.createLocally [
            "postgresql.service"
            "postgresql-setup.service"
          ];
          # A switch waits for the bridge's restart before it starts the units that it has stopped,
          # and the bridge is not ready without its database.
          wants = lib.optional cfg.database.createLocally "postgresql.service";
          restartTriggers = [ settingsFile ];
          environment.BRIDGE_CONFIG = config';
          serviceConfig = hardening // {
            # A switch waits for every start, so a start without the database must fail soon.
            ExecStart = "${program} run --database-timeout 10";
            User = user;
            Group = user;
            LoadCredential = derived.loadCredentials derived.credentials;
            SetCredential = derived.blankCredentials;
            # Leave time for a graceful shutdown.
            TimeoutStopSec = lib.mkIf (cfg.settings.shutdown_timeout_s != null) (
              lib.mkForce "${toString (cfg.settings.shutdown_timeout_s + 5)}s"
            );
            RestrictAddressFamilies = [
              "AF_INET"
              "AF_INET6"
              "AF_UNIX"
            ];
          };
        }
      ];
    };
  };
}
