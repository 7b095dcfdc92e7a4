# The whole chain, with rotating secret files, a Synapse on IPv6 only, encryption and backups.
{ lib, ... }:
{
  imports = [
    ./chain.nix
    (import ../secret-store.nix {
      names = [
        "as-token"
        "gateway-token"
        "redis-agent"
      ];
      units = [
        "a2a-bridge-registration.service"
        "cowboy-secrets.service"
      ];
    })
  ];

  systemd.tmpfiles.rules = [ "f /run/scout.env 0600 root root - -" ];

  services = {
    cowboy = {
      secrets.files.redis-agent-scout = "/run/secrets/redis-agent";
      agents.scout.environmentFiles = [ "/run/scout.env" ];
      agents.scout.sources = {
        a2a.runner.kind = "echo";
        # An entry stays pending until its script ends.
        shell = {
          ack = "reply";
          runner = {
            kind = "exec";
            command = [ "bash" ];
          };
        };
      };
    };
    a2a-gateway.clients.bridge.tokenFile = "/run/secrets/gateway-token";
    a2a-bridge = {
      asTokenFile = "/run/secrets/as-token";
      encryption.enable = true;
      settings = {
        operator = "@operator:corral.test";
        alert_after_s = 2;
      };
    };
    tamq.users.alice = { };
    corral.backup = {
      enable = true;
      keep = 1;
      startAt = "2199-01-01";
    };
    matrix-synapse.settings = {
      registration_shared_secret_path = "/var/lib/matrix-synapse/registration-secret";
      listeners = lib.singleton {
        type = "http";
        port = 8118;
        tls = false;
        bind_addresses = [ "::1" ];
        resources = [ { names = [ "client" ]; } ];
      };
    };
  };
}
