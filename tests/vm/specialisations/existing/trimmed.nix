# corral.nix without the users bob and carol, and without the agent smith. scout's runner changes.
{
  imports = [ ./corral.nix ];
  services.corral.public.users.alice.passwordFile = "/var/lib/given/alice";
  services.cowboy.agents = {
    scout.resources.tasksMax = 500;
    smith.enable = false;
  };
}
