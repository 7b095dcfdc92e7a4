# The timer that tells the operator of faults that the bridge cannot see from its sandbox.
{ config, lib, ... }:
let
  inherit (config) services;
  cfg = services.a2a-bridge;
  unit = "corral-check-host.service";
in
{
  config.systemd.services = lib.mkIf (cfg.enable && cfg.settings.operator != null) {
    corral-check-host = {
      description = "Report failing units and certificates to Corral's operator";
      startAt = "*:0/15";
      after = [ "a2a-bridge.service" ];
      restartIfChanged = false;
      # The system's profile has the wrapper that runs a2a-bridge as its own user.
      path = [
        "/run/current-system/sw"
        services.cowboy.package
      ];
      script = "exec corral check-host";
      serviceConfig = import ../common/strict.nix // {
        Type = "oneshot";
        TimeoutStartSec = lib.mkDefault "5min";
        # Without the bridge's database nobody can be told. The missing heartbeat shows that.
        SuccessExitStatus = 69;
        RestrictAddressFamilies = [
          "AF_INET"
          "AF_INET6"
          "AF_UNIX"
        ];
      };
    };

    corral-backup = lib.mkIf services.corral.backup.enable {
      unitConfig = {
        OnFailure = unit;
        OnSuccess = unit;
      };
    };
  };
}
