# What test_isolated_night.py adds to readme-additions.nix. The test runs Gitea on port 3000.
{
  services = {
    cowboy = {
      drainOnSwitch = false; # spares the test five minutes
      agents.tailor.enable = false;
      agents.smith = {
        unattended = true;
        sandbox.readable = [ "/opt/agents" ];
        runner.projects.shop = {
          forge = "gitea";
          forge_url = "http://127.0.0.1:3000";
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
