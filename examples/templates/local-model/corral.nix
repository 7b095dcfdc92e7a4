# The homeserver and its users. Replace the domain and the user before the first switch.
{
  services.corral = {
    enable = true;
    public = {
      enable = true;
      # It must resolve to this machine. It ends every user id, and cannot be changed later.
      domain = "matrix.example.org";
      users.alice.passwordFile = "/var/lib/secrets/alice";
      # Element Web at chat.DOMAIN, which needs its own DNS record.
      # webClient.enable = true;
    };
  };

  services.a2a-bridge.settings = {
    # Gets a message when a fault begins and when it ends.
    operator = "@alice:matrix.example.org";
    # One sender's waiting messages become one turn, and a busy agent holds up no other.
    merge_messages = true;
    order = "conversation";
    # The most that schedules and webhooks may use of each agent in a day.
    unprompted_budget = {
      runs = 100;
      run_time_s = 7200;
      cost = 10;
    };
    agent_share = 0.75;
  };

  # Accepts the subscriber agreement of Let's Encrypt: https://letsencrypt.org/repository/
  security.acme.acceptTerms = true;
}
