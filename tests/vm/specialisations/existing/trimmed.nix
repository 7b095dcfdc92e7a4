# corral.nix without the users bob and carol, and without the agent smith.
{
  imports = [ ./corral.nix ];
  services.corral.public.users.alice.passwordFile = "/var/lib/given/alice";
  services.cowboy.agents.smith.enable = false;
}
