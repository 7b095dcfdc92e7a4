# upgraded-projects.nix with a setting that release 0.6 lacks.
{
  imports = [ ./upgraded-projects.nix ];

  services.cowboy.agents.smith.runner.auto_continue = true;
}
