# upgraded-people.nix with a setting that release 0.8 lacks.
{
  imports = [ ./upgraded-people.nix ];

  services.cowboy.agents = {
    scout.isolate = true;
    smith.isolate = true;
    smith.owner = "@alice:localhost";
  };
}
