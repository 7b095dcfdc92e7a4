# What test_isolated_night.py adds to readme-additions.nix. The test runs Gitea on port 3000.
{
  services = {
    cowboy = {
      drainOnSwitch = false; # spares the test five minutes
      hostServices.gitea.port = 3000;
      agents.tailor.enable = false;
      agents.smith = {
        isolate = true;
        hostServices = [ "gitea" ];
        sandbox.readable = [ "/opt/agents" ];
        runner.projects.shop = {
          forge = "gitea";
          tokenFile = "/var/lib/secrets/gitea";
        };
      };
    };
  };

  systemd.services.prepare = rec {
    requiredBy = [ "cowboy-runner-smith.service" ];
    before = requiredBy;
    postStart = "echo replaced-by-the-test >/var/lib/secrets/gitea";
  };
}
