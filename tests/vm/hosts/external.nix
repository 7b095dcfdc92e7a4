# An agent and the gateway on a Redis outside the namespace that requires client certificates.
{ lib, pkgs, ... }:
{
  imports = lib.singleton (
    import ../secret-store.nix {
      names = [ ];
      units = [ "cowboy-secrets.service" ];
    }
  );

  services.cowboy = {
    enable = true;
    agents.scout = {
      runner.kind = "echo";
      sources.try = { };
    };
    redis.external = {
      url = "rediss://127.0.0.1:6390";
      caFile = "/run/tls.pem";
      certFile = "/run/tls.pem";
      keyFile = "/run/secrets/tls.key";
    };
  };
  services.a2a-gateway = {
    enable = true;
    agents.scout = { };
    clients.test = { };
  };

  systemd.services.other-redis = {
    wantedBy = [ "multi-user.target" ];
    after = [ "cowboy-secrets.service" ];
    serviceConfig.StateDirectory = "other-redis";
    script = ''
      exec ${pkgs.redis}/bin/redis-server --dir "$STATE_DIRECTORY" --aclfile /run/cowboy/redis.acl \
        --appendonly yes --appendfsync always --bind 127.0.0.1 --port 0 --tls-port 6390 \
        --tls-ca-cert-file /run/tls.pem --tls-cert-file /run/tls.pem \
        --tls-key-file /run/secrets/tls.key
    '';
  };

  networking.hostName = "machine";
  system.stateVersion = "26.11";
}
