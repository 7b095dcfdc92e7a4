# The whole chain and a TAMQ: every service of Corral on one machine.
{
  imports = [ ./chain.nix ];
  services.tamq.users.alice = { };
}
