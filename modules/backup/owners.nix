# Gives the new state directories of Synapse and PostgreSQL to their users. impermanence creates
# them as root. Every other persistent directory has a StateDirectory= or a tmpfiles rule.
{ config, lib, ... }:
let
  inherit (config) services;
  synapse = import ../common/synapse.nix { inherit lib config; };

  unit = service: user: directories: {
    description = "Set the owner of new state directories of ${service}";
    wantedBy = [ "${service}.service" ];
    before = [ "${service}.service" ];
    startLimitIntervalSec = 0;
    unitConfig.RequiresMountsFor = directories;
    environment.OWNER = config.systemd.services.${service}.serviceConfig.User or user;
    script = ''
      set -- ${lib.escapeShellArgs (map toString directories)}
      ${builtins.readFile ./owners.sh}'';
    serviceConfig = import ../common/hardening.nix // {
      Type = "oneshot";
      TimeoutStartSec = lib.mkDefault "5min";
      CapabilityBoundingSet = [
        "CAP_CHOWN"
        "CAP_DAC_READ_SEARCH"
      ];
      ProtectSystem = "full";
      RestrictAddressFamilies = [ "AF_UNIX" ];
    };
  };
in
{
  config.systemd.services = lib.mkIf services.a2a-bridge.enable {
    corral-owner-synapse = lib.mkIf services.matrix-synapse.enable (
      unit "matrix-synapse" "matrix-synapse" synapse.directories
    );
    corral-owner-postgresql = lib.mkIf services.postgresql.enable (
      unit "postgresql" "postgres" [ services.postgresql.dataDir ]
    );
  };
}
