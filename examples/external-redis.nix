# The single host, with its streams in a replicated Redis under Sentinel. After the first switch,
# install the users from /run/cowboy/redis.acl on every Redis server.
{
  imports = [ ./single-host.nix ];

  services.cowboy.redis.external = {
    url = "rediss+sentinel://s1.example.org:26379,s2.example.org:26379,s3.example.org:26379/corral";
    caFile = "/run/secrets/redis-ca.pem";
    certFile = "/run/secrets/redis-client.pem";
    keyFile = "/run/secrets/redis-client.key";
    sentinelPasswordFile = "/run/secrets/sentinel-password";
    # A write counts only when a replica has it on disk.
    minReplicas = 1;
    waitAof = true;
  };
}
