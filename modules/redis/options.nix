# Options of the local Redis server, or of an external one.
{ lib, ... }:
let
  inherit (lib) mkOption types;
  inherit (import ../common/option-types.nix { inherit lib; }) secretPath;
  inherit (import ../common/settings-options.nix { inherit lib; }) setting;
  url = types.strMatching "rediss?([+]sentinel)?://[^@[:space:]]+";
in
{
  options.services.cowboy.redis = {
    port = mkOption {
      type = types.port;
      default = 6379;
      example = 6380;
      description = "Port on the namespace's loopback interface.";
    };
    maxmemory = mkOption {
      type = types.strMatching "[1-9][0-9]*(k|kb|m|mb|g|gb)?";
      default = "256mb";
      example = "1gb";
      description = "Memory limit. At the limit, Redis refuses writes and evicts nothing.";
    };
    settings = mkOption {
      type = types.attrsOf types.str;
      default = { };
      example.maxclients = "1000";
      description = ''
        Extra server settings: `maxclients`, `acllog-max-len`, `auto-aof-rewrite-min-size` and
        `auto-aof-rewrite-percentage`. Durability settings cannot be changed.
      '';
    };

    external = {
      url = setting url "rediss+sentinel://s1:26379,s2:26379,s3:26379/corral" ''
        URL of an external Redis or Valkey, without credentials. If set, no local server runs, and
        the daemons and producers use the host's network. Runners stay in the namespace. Install the
        users from `/run/cowboy/redis.acl` on every server.
      '';
      caFile = setting types.path "/etc/ssl/redis-ca.pem" ''
        CA certificates that verify the servers. Unset: the system's.
      '';
      certFile = setting types.path "/etc/ssl/redis-client.pem" "TLS client certificate.";
      keyFile = setting secretPath "/run/secrets/redis-client.key" "Key of the client certificate.";
      sentinelUsername = setting types.str "corral" "ACL user on the Sentinels.";
      sentinelPasswordFile = setting secretPath "/run/secrets/sentinel" ''
        File with the password for the Sentinels.
      '';
      minReplicas = setting (types.ints.between 0 16) 1 ''
        Replicas that must acknowledge each write. Unset: none, so a failover can lose messages.
      '';
      replicaTimeoutMs = setting (types.ints.between 100 4000) 1000 ''
        Timeout for that acknowledgement.
      '';
      waitAof = lib.mkEnableOption ''
        `WAITAOF` in the ACL, so that writes wait for the replicas' disks. It requires Redis 7.2 or
        Valkey, and `appendonly yes` on the replicas'';
    };
  };
}
