# upgraded-projects.nix with a second person, and an agent that keeps its sessions in its home.
{ lib, ... }:
{
  imports = [ ./upgraded-projects.nix ];

  services.corral.public.users.bob.passwordFile = "/etc/passwords/bob";
  services.cowboy.agents.smith.runner.command = lib.mkAfter [ "claude-agent-acp" ];
  environment.etc."passwords/bob".text = "bob-password";
}
