# What test_readme_host.py adds to readme-additions.nix: a night's settings, without a sandbox.
{
  services.cowboy.agents.smith.runner = {
    mode = "agent";
    auto_continue = true;
    turn_timeout_s = 28800;
    default_project = "shop";
  };
}
