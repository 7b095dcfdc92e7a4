# Settings of both bridge workers. They share jobs, so they need the same agents, settings and
# secrets.
#
# 192.0.2.10 and 192.0.2.20 are addresses in a private network such as WireGuard: tokens and
# messages cross it without TLS. Otherwise put a TLS proxy in front of the gateway and Synapse, use
# `https://` here, and give PostgreSQL a certificate.
let
  secret = name: "/run/secrets/${name}";
in
{
  services.a2a-bridge = {
    homeserver = {
      url = "http://192.0.2.10:8008";
      domain = "example.org";
    };
    asTokenFile = secret "bridge-as-token";
    hsTokenFile = secret "bridge-hs-token";

    agents.scout = {
      url = "http://192.0.2.20:8080/a2a/scout/";
      display_name = "Scout";
      tokenFile = secret "gateway-bridge";
      # The gateway deduplicates messages, so a lost call can be retried.
      idempotent = true;
    };

    settings = {
      # Synapse uses SQLite, which the agents' host cannot detect.
      txn_conflict = "epoch";
    };
  };
}
