# Settings, credentials and sandbox of a service that connects to Redis.
{ lib, cfg }:
let
  inherit (cfg.redis) external;
  withoutNulls = lib.filterAttrs (_: value: value != null);

  tlsFiles = lib.mapAttrs (_: file: "${file}") (withoutNulls {
    redis_ca_file = external.caFile;
    redis_cert_file = external.certFile;
    redis_key_file = external.keyFile;
  });
  plain = withoutNulls {
    redis_sentinel_username = external.sentinelUsername;
    redis_min_replicas = external.minReplicas;
    redis_replica_timeout_ms = external.replicaTimeoutMs;
  };

  # The prefix keeps a program from loading the file's content as the setting of the same name.
  credential = name: "tls-${name}";
  credentials =
    lib.mapAttrs' (name: lib.nameValuePair (credential name)) tlsFiles
    // withoutNulls { redis-sentinel-password = external.sentinelPasswordFile; };
in
{
  files = lib.attrValues credentials;
  loadCredential = lib.mapAttrsToList (name: file: "${name}:${file}") credentials;

  settings =
    unit: plain // lib.mapAttrs (name: _: "/run/credentials/${unit}/${credential name}") tlsFiles;

  # Root reads the original files.
  operatorSettings = plain // tlsFiles;

  variables = lib.mapAttrs' (
    name: value: lib.nameValuePair "COWBOY_${lib.toUpper name}" (toString value)
  );

  # Overrides a sandbox that admits only the loopback interface.
  network = lib.optionalAttrs (external.url != null) {
    IPAddressAllow = [ ];
    IPAddressDeny = [ ];
    RestrictAddressFamilies = [
      "AF_INET"
      "AF_INET6"
      "AF_UNIX"
    ];
  };
}
