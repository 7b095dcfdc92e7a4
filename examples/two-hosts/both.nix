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
      # Longer than the turn timeout, which the rooms' host cannot see.
      task_timeout_s = 660;
    };

    settings = {
      # Synapse uses SQLite, which the agents' host cannot detect.
      txn_conflict = "epoch";
      # Retry for about ten minutes, so that mentions survive a reboot of the agents' host.
      request_timeout_s = 20;
      attempts_max = 25;
      # A booting host accepts connections before its gateway responds. Retry such a call for this
      # long before reporting an unknown outcome.
      reconcile_timeout_s = 600;
    };
  };
}
