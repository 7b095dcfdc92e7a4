# Synapse's settings and database on a public host.
{ config, lib, ... }:
let
  inherit (lib) mkDefault mkIf;
  cfg = config.services.corral.public;
  synapse = import ../common/synapse.nix { inherit lib config; };
  postgresql = import ../common/postgresql.nix { inherit lib config; };
  inherit (config.services.matrix-synapse.settings.database) args;

  usesLocalPostgres = !synapse.usesSqlite && synapse.hasLocalDatabase;
in
{
  config = mkIf cfg.enable {
    services = {
      corral.backup.enable = mkDefault true;
      # Phones encrypt new chats.
      a2a-bridge.encryption.enable = mkDefault true;

      matrix-synapse = {
        enable = mkDefault true;
        settings = {
          server_name = mkDefault cfg.domain;
          public_baseurl = mkDefault "https://${cfg.domain}/";
          enable_registration = mkDefault cfg.registration.enable;
          registration_requires_token = mkDefault true;
          federation_domain_whitelist = mkIf (!cfg.federation.enable) [ ];
          trusted_key_servers = mkIf (!cfg.federation.enable) (mkDefault [ ]);
        };
      };

      postgresql = mkIf usesLocalPostgres {
        enable = true;
        ensureUsers = [ { name = args.user; } ];
      };
    };

    systemd.services = {
      # Synapse needs the C locale, which `ensureDatabases` cannot set.
      postgresql-setup = mkIf usesLocalPostgres {
        postStart = ''
          psql --no-psqlrc --dbname=postgres --set=ON_ERROR_STOP=1 \
            --set=name=${lib.escapeShellArg args.database} \
            --set=owner=${lib.escapeShellArg args.user} <${./database.sql}
        '';
      };

      matrix-synapse = {
        environment.PGPORT = mkIf usesLocalPostgres (toString postgresql.port);
        # Synapse exits while its database is unavailable, and must not use up its restarts.
        startLimitIntervalSec = mkDefault 0;
        serviceConfig.RestartSec = mkDefault "1s";
      };
    };
  };
}
