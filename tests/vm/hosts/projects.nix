# An ACP agent whose conversations clone a repository that another user owns.
{ pkgs, ... }:
{
  services.cowboy = {
    enable = true;
    agents.scout.sources.a2a.runner = {
      kind = "acp";
      command = [
        "${pkgs.python3}/bin/python3"
        "-IS"
        "${../../harness/agents/irregular_acp_agent.py}"
        "/tmp"
        "resume"
      ];
      projects.shop.path = "/srv/shop";
      projects.private.path = "/srv/private";
    };
  };

  environment.systemPackages = [ pkgs.git ];
  networking.hostName = "machine";
  system.stateVersion = "26.05";
}
