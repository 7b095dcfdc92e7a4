# Synapse's settings and database on a public host.
{
  config,
  lib,
  options,
  pkgs,
  ...
}:
let
  inherit (lib) mkDefault mkIf;
  cfg = config.services.corral.public;
  synapse = import ../common/synapse.nix { inherit lib config; };
  postgresql = import ../common/postgresql.nix { inherit lib config; };
  inherit (import ./derived.nix { inherit lib config options; }) closesFederation ownSynapse;
  inherit (config.services.matrix-synapse.settings.database) args;

  usesLocalPostgres = !synapse.usesSqlite && synapse.hasLocalDatabase;
  database = import ../common/database.nix {
    inherit lib pkgs;
    name = args.database;
    owner = args.user;
    order = lib.mkAfter; # the operator's commands may create the database
  };

  homeserver = {
    services = {
      corral.backup.enable = mkDefault true;
      # Phones encrypt new chats.
      a2a-bridge.encryption.enable = mkDefault true;
      a2a-bridge.settings.declared_users = lib.attrNames cfg.users;

      matrix-synapse = {
        enable = mkDefault true;
        settings = {
          server_name = mkDefault cfg.domain;
          public_baseurl = mkDefault "https://${cfg.domain}/";
          enable_registration = mkDefault cfg.registration.enable;
          registration_requires_token = mkIf (cfg.registration.enable || !ownSynapse) (
            mkDefault true
          );
          federation_domain_whitelist = mkIf closesFederation [ ];
          trusted_key_servers = mkIf closesFederation (mkDefault [ ]);
        };
      };
    };

    systemd.services.matrix-synapse = {
      environment.PGPORT = mkIf usesLocalPostgres (mkDefault (toString postgresql.port));
      # Synapse exits while its database is unavailable, and must not use up its restarts.
      startLimitIntervalSec = mkDefault 0;
      serviceConfig.RestartSec = mkDefault "1s";
    };
  };
in
{
  config = mkIf cfg.enable (
    lib.mkMerge [
      homeserver
      (mkIf usesLocalPostgres database)
    ]
  );
}
