{ pkgs, ... }:
{
  services.corral.enable = true;
  services.corral.public = { enable = true; domain = "matrix.example.org"; };
  services.corral.public.users.alice.passwordFile = "/var/lib/secrets/alice";
  services.a2a-bridge.recommendedSettings = true;
  services.a2a-bridge.settings.operator = "@alice:matrix.example.org";
  services.cowboy.agents.claude = {
    unattended = true;
    runner.preset = "claude";
    path = [ pkgs.claude-agent-acp ];
    apis.anthropic.keyFile = "/var/lib/secrets/anthropic-key";
    runner.projects.shop = { path = "/srv/shop"; tokenFile = "/var/lib/secrets/shop-token"; };
  };
}
