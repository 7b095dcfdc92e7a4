# Options of the backup timer, and the list of directories that hold state.
{ config, lib, ... }:
let
  inherit (lib) mkOption optional types;
  inherit (config) services;
  inherit (services) cowboy;
  optionTypes = import ../common/option-types.nix { inherit lib; };
  bridge = import ../bridge/derived.nix { inherit lib config; };
  gateway = import ../gateway/derived.nix { inherit lib config; };
  synapse = import ../common/synapse.nix { inherit lib config; };

  ofCowboy = [
    "/var/lib/cowboy"
    "/var/lib/cowboy-agents"
  ]
  ++ optional (!lib.hasPrefix "/var/lib/cowboy/" cowboy.secrets.directory) cowboy.secrets.directory
  ++ optional (cowboy.redis.external.url == null) "/var/lib/redis-cowboy";

  ofBridge = [
    bridge.state
  ]
  ++ optional services.postgresql.enable services.postgresql.dataDir
  ++ lib.optionals services.matrix-synapse.enable synapse.directories;
in
{
  options.services.corral = {
    backup = {
      enable = lib.mkEnableOption "a timer that runs `corral backup`";
      directory = mkOption {
        type = optionTypes.secretPath;
        default = "/var/backup/corral";
        example = "/srv/backup/corral";
        description = ''
          Directory with one folder per backup, named by its UTC time. Backups contain messages and
          secrets, so only root can read it.
        '';
      };
      startAt = mkOption {
        type = types.str;
        default = "daily";
        example = "*-*-* 03:30";
        description = "Schedule, as a systemd calendar event. A missed backup runs after boot.";
      };
      keep = mkOption {
        type = types.ints.positive;
        default = 7;
        example = 30;
        description = ''
          Number of backups to keep. Older ones are deleted after a verified backup. One with
          unreadable files replaces no complete one, so up to twice as many can remain.
        '';
      };
      includeHomes = mkOption {
        type = types.bool;
        default = true;
        example = false;
        description = ''
          Whether each backup holds a full copy of the agents' folders in `/var/lib/cowboy-agents`,
          without package caches and Nix stores. The home of an existing `user` is not included.
          After a restore without them, every conversation starts anew.
        '';
      };
      includeSynapse = mkOption {
        type = types.bool;
        default = services.corral.public.enable;
        defaultText = lib.literalExpression "config.services.corral.public.enable";
        example = true;
        description = ''
          Whether `corral backup` includes the local Synapse's database, signing key and uploads.
          Each backup holds a full copy of them.
        '';
      };
    };

    persistentDirectories = mkOption {
      type = types.listOf types.str;
      readOnly = true;
      # /var/lib/nixos records the uids that own the other directories.
      default = [
        "/var/lib/nixos"
      ]
      ++ lib.optionals cowboy.enable ofCowboy
      ++ lib.optionals services.a2a-bridge.enable ofBridge
      ++ lib.optionals services.a2a-gateway.enable [
        gateway.state
        gateway.tokens
      ]
      ++ optional (services.tamq.users != { }) "/var/lib/tamq"
      ++ optional services.corral.public.enable "/var/lib/acme"
      ++ optional services.corral.backup.enable services.corral.backup.directory;
      defaultText = lib.literalMD "the state directories of the enabled services";
      description = "Directories that must survive a reboot, for hosts with an ephemeral root.";
    };
  };
}
