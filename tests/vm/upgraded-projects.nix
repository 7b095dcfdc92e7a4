# upgraded.nix with a coding agent. It uses only options that release 0.4 has.
{ pkgs, ... }:
{
  imports = [ ./upgraded.nix ];

  services.cowboy.agents.smith.runner = {
    kind = "acp";
    command = [
      "${pkgs.python3}/bin/python3"
      "-IS"
      "${../unit/runner/turns/stub_agent.py}"
    ];
    environment.DECISIONS = "/dev/null";
    projects.shop.path = "/srv/shop";
  };
  environment.systemPackages = [ pkgs.git ];
}
