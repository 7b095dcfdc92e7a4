# The README's snippet with two agents, two webhooks and a schedule. carol has an account already.
{ lib, ... }:
let
  shout.runner = {
    kind = "exec";
    command = [
      "bash"
      "-c"
      "cd $STATE_DIRECTORY; while [ -e hold ]; do touch held; sleep 0.2; done; tr a-z A-Z"
    ];
  };
  hook = name: {
    agent = "scout";
    room = "@alice:localhost";
    prompt = "Triage.";
    auth = "bearer";
    secretFile = "/var/lib/given/${name}";
  };
in
{
  imports = [ ../../slow-bridge.nix ];

  services = {
    corral.enable = true;
    corral.public = {
      enable = true;
      domain = "localhost";
      users = lib.mkDefault (
        lib.genAttrs [ "alice" "bob" "carol" ] (name: {
          passwordFile = "/var/lib/given/${name}";
        })
      );
    };
    cowboy.agents = {
      scout = shout // {
        credentials.key = "/var/lib/given/key";
      };
      smith = shout;
    };
    a2a-bridge = {
      # The scenario's client is curl.
      encryption.enable = false;
      # Nothing writes the secret of `late` before the scenario does.
      webhooks = lib.genAttrs [ "alerts" "late" ] hook;
      schedules.morning = {
        when = "every day at 08:00";
        agent = "scout";
        room = "@alice:localhost";
        prompt = "Report.";
      };
    };
  };
}
