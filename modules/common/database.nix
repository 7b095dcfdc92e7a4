# The configuration that adds a database and its owner to this host's PostgreSQL.
{
  lib,
  pkgs,
  name,
  owner,
  order, # mkBefore or mkAfter: relative to the operator's own postStart
}:
let
  create = pkgs.writeShellScript "corral-create-database" ''
    exec timeout 300 psql --no-psqlrc --dbname=postgres --set=ON_ERROR_STOP=1 \
      --set=name=${lib.escapeShellArg name} \
      --set=owner=${lib.escapeShellArg owner} <${./database.sql}
  '';
in
{
  services.postgresql = {
    enable = true;
    ensureUsers = [ { name = owner; } ];
  };
  systemd.services.postgresql-setup.serviceConfig = {
    # Every application of the cluster requires this unit, so "-" keeps a failure from failing it.
    ExecStartPost = order [ "-${create}" ];
    # A switch waits for it, and nixpkgs sets no limit. It may run the operator's initial script.
    TimeoutStartSec = lib.mkOptionDefault "1h";
  };
}
