# A host that is in use before Corral comes: Synapse behind nginx as the NixOS manual sets it up, a
# web site, and an application on PostgreSQL. specialisations/existing adds Corral.
{ config, pkgs, ... }:
let
  tls = {
    onlySSL = true;
    sslCertificate = "/var/lib/given/certificate.pem";
    sslCertificateKey = "/var/lib/given/key.pem";
  };
  unlimited = {
    per_second = 1000;
    burst_count = 1000;
  };
in
{
  services = {
    postgresql = {
      enable = true;
      ensureDatabases = [ "shop" ];
      ensureUsers = [
        {
          name = "shop";
          ensureDBOwnership = true;
        }
        { name = "matrix-synapse"; }
      ];
    };

    matrix-synapse = {
      enable = true;
      extraConfigFiles = [ "/var/lib/given/synapse.yaml" ];
      settings = {
        server_name = "localhost";
        trusted_key_servers = [ ];
        rc_login = {
          address = unlimited;
          account = unlimited;
        };
        rc_message = unlimited;
        listeners = [
          {
            type = "http";
            port = 8008;
            tls = false;
            bind_addresses = [ "127.0.0.1" ];
            x_forwarded = true;
            resources = [
              { names = [ "client" ]; }
              { names = [ "federation" ]; }
            ];
          }
        ];
      };
    };

    nginx = {
      enable = true;
      virtualHosts = {
        localhost = tls // {
          locations."/_matrix".proxyPass = "http://127.0.0.1:8008";
        };
        "shop.test" = tls // {
          default = true;
          locations."/".return = "200 open";
        };
      };
    };
  };

  systemd.services = {
    postgresql-setup.postStart = ''
      psql -d matrix-synapse -c "" 2>/dev/null ||
        psql -c 'CREATE DATABASE "matrix-synapse" OWNER "matrix-synapse"
          TEMPLATE template0 LOCALE "C"'
    '';

    given-secrets = {
      requiredBy = [ "matrix-synapse.service" ];
      wantedBy = [ "nginx.service" ];
      before = [
        "matrix-synapse.service"
        "nginx.service"
      ];
      path = [ pkgs.openssl ];
      script = ''
        cd "$STATE_DIRECTORY"
        echo "registration_shared_secret: 'the #operator: secret'" >synapse.yaml
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost \
          -addext subjectAltName=DNS:localhost,DNS:shop.test -keyout key.pem -out certificate.pem
        for name in alice bob carol; do echo "$name-password" >"$name"; done
        echo the-token-of-the-alerts >alerts
        chmod a+r ./*
      '';
      serviceConfig = {
        Type = "oneshot";
        RemainAfterExit = true;
        StateDirectory = "given";
      };
    };

    shop = {
      wantedBy = [ "multi-user.target" ];
      requires = [ "postgresql.target" ];
      after = [ "postgresql.target" ];
      path = [ config.services.postgresql.package ];
      script = "psql -c 'CREATE TABLE IF NOT EXISTS orders (item text)'";
      serviceConfig = {
        Type = "oneshot";
        RemainAfterExit = true;
        User = "shop";
      };
    };
  };
  users.users.shop = {
    isSystemUser = true;
    group = "shop";
  };
  users.groups.shop = { };

  environment.systemPackages = [ config.services.postgresql.package ];
  time.timeZone = "Asia/Tokyo";
  networking.hostName = "machine";
  system.stateVersion = "26.11";
}
