# The options of TAMQ: a queue for each user, which wakes that user's sessions.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  inherit (lib) mkOption types;
  format = pkgs.formats.json { };
  optionTypes = import ../common/option-types.nix { inherit lib; };
  host = config;

  inherit (import ../common/settings-options.nix { inherit lib; }) setting count;

  settings =
    user:
    types.submodule {
      freeformType = format.type;
      options = {
        gita_repos = mkOption {
          type = optionTypes.secretPath;
          default = "${host.users.users.${user}.home or "/var/empty"}/.config/gita/repos.csv";
          defaultText = lib.literalMD "gita's own, in the user's home";
          example = "/srv/alice/gita/repos.csv";
          description = ''
            gita's repository list. TAMQ reloads it when it changes, and it need not exist yet.
          '';
        };
        profiles = setting types.path "/etc/tamq-profiles.toml" ''
          A TOML file with profiles of programs beside the built-in ones.
        '';
        ack_deadline_ms = count 60000 ''
          Acknowledgement timeout, after which the message is delivered again.
        '';
        lease_ms = count 60000 "How long one attempt may take.";
        retry_delays_ms = setting (types.nonEmptyListOf types.ints.positive) [
          1000
          10000
        ] "Backoff delays between attempts. The last one repeats.";
        open_messages_max = count 1000 "Maximum open messages.";
        connections_max = count 256 "Maximum concurrent connections.";
        read_timeout_s = setting types.number 5 "Timeout for reading a request.";
        idle_look_s = setting types.number 10 "Interval between checks of an idle session.";
        retention_days = setting types.number 7 ''
          How long the bodies of messages that are delivered or failed are kept.
        '';
        capture_dir = setting optionTypes.secretPath "/var/lib/tamq/alice/capture" ''
          Directory for the capture log. It is created if it is below `/var/lib/tamq/<name>`;
          otherwise it must exist and belong to the user. Unset: no capture.
        '';
        metrics_dir = setting optionTypes.secretPath "/var/lib/node-exporter-text-files" ''
          Directory for `tamq-<user>.prom`. Use `services.cowboy.metrics.directory`, or a directory
          that the user can write.
        '';
        capture_bodies = setting types.bool true ''
          Whether the capture has bodies and metadata, too.
        '';
        capture_file_max_bytes = count 1048576 "Maximum size of one capture file.";
        capture_files = count 10 "Number of capture files to keep.";
      };
    };

  user =
    { name, ... }:
    {
      options = {
        enable = mkOption {
          type = types.bool;
          default = true;
          example = false;
          description = ''
            Whether to run TAMQ for this user. Disabling it keeps the queue on disk.
          '';
        };
        name = mkOption {
          type = optionTypes.userName;
          default = name;
          readOnly = true;
          internal = true;
          description = "The user's name.";
        };
        settings = mkOption {
          type = settings name;
          default = { };
          example = {
            retention_days = 7;
          };
          description = ''
            TAMQ settings, validated at build time. The settings reference lists the defaults. They
            are stored in the Nix store, so do not put secrets here.
          '';
        };
      };
    };
in
{
  options.services.tamq = {
    package = mkOption {
      type = types.package;
      default =
        pkgs.tamq or (pkgs.callPackage ../../services/tamq/package.nix {
          corral = pkgs.callPackage ../../services/corral/package.nix { };
        });
      defaultText = lib.literalExpression "pkgs.tamq, from the overlay or built here";
      description = "The package with the program `tamq`.";
    };

    runtimeDir = mkOption {
      type = optionTypes.runDirectory;
      default = "/run/tamq";
      example = "/run/queues";
      description = ''
        Directory with one private socket folder per user. Clients find it automatically.
      '';
    };

    users = mkOption {
      type = types.attrsOf (types.submodule user);
      default = { };
      example = lib.literalExpression ''
        {
          alice.settings.retention_days = 7;
        }
      '';
      description = ''
        The users that have a TAMQ, a durable queue that wakes live agent sessions in the user's
        terminals. Declare the users themselves in `users.users`.
      '';
    };
  };
}
