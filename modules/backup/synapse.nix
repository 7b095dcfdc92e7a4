# Tells `corral backup` and `corral restore` where the local Synapse keeps its state.
{ config, lib, ... }:
let
  inherit (config) services;
  inherit (services.matrix-synapse) settings;
  inherit (settings.database) args;
  synapse = import ../common/synapse.nix { inherit lib config; };
  postgresql = import ../common/postgresql.nix { inherit lib config; };
  user = config.systemd.services.matrix-synapse.serviceConfig.User or "matrix-synapse";
  hasPeerAccess = services.postgresql.enable && synapse.hasLocalDatabase && args.user == user;
in
{
  config = lib.mkIf (services.corral.backup.includeSynapse && services.matrix-synapse.enable) {
    assertions = [
      {
        assertion = synapse.usesSqlite || hasPeerAccess;
        message =
          "services.corral.backup.includeSynapse: requires SQLite, or this host's PostgreSQL with "
          + "the role ${user}; set it to false and back up Synapse separately";
      }
    ];

    environment.etc."corral/synapse.json".text = builtins.toJSON {
      inherit user;
      database = if synapse.usesSqlite then args.database else postgresql.url user args.database;
      signing_key = settings.signing_key_path;
      media = settings.media_store_path;
      unit = services.matrix-synapse.serviceUnit;
    };

    systemd.services.corral-backup = lib.mkIf services.corral.backup.enable {
      after = [ services.matrix-synapse.serviceUnit ];
      # SQLite writes its copy beside the database.
      serviceConfig.ReadWritePaths = lib.optional synapse.usesSqlite (dirOf args.database);
    };
  };
}
