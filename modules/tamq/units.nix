# One TAMQ unit per user. Terminal sessions run outside the unit and survive its restarts.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.tamq;
  derived = import ./derived.nix { inherit lib cfg; };
  hardening = import ./hardening.nix;
  inherit (derived) users;

  tamq = lib.getExe' cfg.package "tamq";
  each = f: lib.mkMerge (lib.mapAttrsToList f users);

  # Checked by the program that reads it, when it is built.
  settingsFile =
    user: options:
    pkgs.runCommand "tamq-${user}-settings.json"
      {
        text = derived.settingsText user options;
        passAsFile = [ "text" ];
        preferLocalBuild = true;
        nativeBuildInputs = [ cfg.package ];
      }
      ''
        tamq check-config "$textPath"
        cp "$textPath" "$out"
      '';

  inherit (config.services) cowboy;
  metricsGroups =
    folder:
    lib.optional (
      cowboy.enable && folder != null && folder == cowboy.metrics.directory
    ) "corral-metrics";

  unit = user: options: {
    ${derived.unitName user} = lib.mkMerge [
      (import ../common/unit.nix)
      {
        description = "TAMQ, the message queue of ${user}'s sessions";
        restartTriggers = [ (settingsFile user options) ];
        environment.TAMQ_CONFIG = "/etc/tamq/${user}/settings.json";
        serviceConfig = hardening // {
          ExecStart = "${tamq} serve";
          User = user;
          StateDirectory = "tamq/${user}";
          StateDirectoryMode = "0700";
          RuntimeDirectory = "${lib.removePrefix "/run/" cfg.runtimeDir}/${user}";
          RuntimeDirectoryMode = "0700";
          # The sockets of sessions under `tamq run` are in there, and outlive the service.
          RuntimeDirectoryPreserve = "yes";
          SupplementaryGroups = metricsGroups options.settings.metrics_dir;
          ReadWritePaths = derived.foreignFolders user options;
        };
      }
    ];
  };

  etc = user: options: {
    "tamq/${user}/settings.json".source = settingsFile user options;
  };
in
{
  config = lib.mkIf (users != { }) {
    services.cowboy.tamqDirectory = cfg.runtimeDir;
    environment.etc = each etc;
    environment.systemPackages = [
      cfg.package
      config.services.cowboy.package # `corral`, also where there are no agents
    ];
    systemd.services = each unit;
  };
}
