# A change that restarts the runner and the daemon.
{
  services.cowboy.agents.scout.runner.environment.SYSTEM = "changed";
}
