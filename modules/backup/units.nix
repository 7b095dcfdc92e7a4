# The backup timer and its service.
{ config, lib, ... }:
let
  inherit (config) services;
  cfg = services.corral.backup;
  enabled = set: lib.attrNames (lib.filterAttrs (_: one: one.enable) set);
in
{
  config.systemd = lib.mkIf cfg.enable {
    tmpfiles.settings."10-corral-backup".${cfg.directory}.d = {
      mode = "0700";
      user = "root";
      group = "root";
    };

    timers.corral-backup.timerConfig.Persistent = true;

    services.corral-backup = {
      description = "Back up Corral's state";
      inherit (cfg) startAt;
      # The running services make the copies.
      after =
        lib.optional services.a2a-bridge.enable "a2a-bridge.service"
        ++ lib.optional services.a2a-gateway.enable "a2a-gateway.service"
        ++ map (agent: "cowboy-${agent}.service") (enabled services.cowboy.agents)
        ++ map (user: "tamq-${user}.service") (enabled services.tamq.users);
      restartIfChanged = false;
      unitConfig.RequiresMountsFor = [ cfg.directory ];
      path = [ services.cowboy.package ];
      environment = {
        COWBOY_RUNTIME_DIR = services.cowboy.runtimeDir;
        DIRECTORY = cfg.directory;
        KEEP = toString cfg.keep;
      };
      script = builtins.readFile ./backup.sh;
      serviceConfig = import ../common/strict.nix // {
        Type = "oneshot";
        # It moves copies out of each service's directory, and runs pg_dump as the bridge's user.
        CapabilityBoundingSet = [
          "CAP_DAC_OVERRIDE"
          "CAP_SETGID"
          "CAP_SETUID"
        ];
        IPAddressDeny = "any";
        PrivateNetwork = true;
        ProtectHome = "read-only";
        ReadWritePaths = [
          "/var/lib"
          cfg.directory
        ];
        RestrictAddressFamilies = [ "AF_UNIX" ];
        SystemCallFilter = [
          "@system-service"
          "~@resources"
        ];
      };
    };
  };
}
