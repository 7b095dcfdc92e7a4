# Restarts a service when a token or key file that it loaded has changed. sops-nix and agenix
# switch a symlink, which path units miss, so the check runs at each activation and before each
# start of such a service. Redis passwords also change the ACL: see cowboy-rotate in units.nix.
{ config, lib, ... }:
let
  watched = lib.filterAttrs (_: files: files != [ ]) config.services.corral.watchedSecrets;
  units = map (name: "${name}.service") (lib.attrNames watched);
  rows = name: files: lib.concatMapStrings (file: "${name}.service ${file}\n") (lib.unique files);
  table = lib.concatStrings (lib.mapAttrsToList rows watched);
in
{
  options.services.corral.watchedSecrets = lib.mkOption {
    type = lib.types.attrsOf (lib.types.listOf lib.types.str);
    default = { };
    internal = true;
    description = "Secret files, by the name of the service that loads them.";
  };

  config = lib.mkIf (watched != { }) {
    environment.etc."corral/watched.list".text = table;

    systemd.services.corral-rotate = {
      description = "Restart services whose token or key files changed";
      # Each activation starts the target again, and with it this inactive oneshot.
      wantedBy = [ "multi-user.target" ] ++ units;
      before = units;
      startLimitIntervalSec = 0;
      environment.WATCHED = "/etc/corral/watched.list";
      script = builtins.readFile ./rotation.sh;
      serviceConfig = import ../common/strict.nix // {
        Type = "oneshot";
        TimeoutStartSec = lib.mkDefault "5min";
        CapabilityBoundingSet = [ "CAP_DAC_READ_SEARCH" ];
        PrivateNetwork = true;
        ProtectHome = "read-only";
        ProtectProc = "default";
        RestrictAddressFamilies = [ "AF_UNIX" ];
        RuntimeDirectory = "corral-rotate";
        RuntimeDirectoryMode = "0700";
        RuntimeDirectoryPreserve = "yes";
      };
    };
  };
}
