# Everything on one machine, as the preset wires it: from a mention in a room of Synapse over
# bridge, gateway, Redis and cowboy to an agent, and back.
{ lib, pkgs, ... }:
{
  imports = [ ../rooms.nix ];

  services = {
    corral.enable = true;
    corral.backup.includeHomes = false; # a restore must not undo the agent's record of its runs
    # The bridge comes by the socket; nixpkgs would open a port on loopback, too.
    postgresql.settings.listen_addresses = lib.mkForce "";

    cowboy = {
      metrics.directory = "/var/lib/metrics";
      agents.scout = {
        path = [ (import ../agent.nix { inherit pkgs; }) ];
        runner = {
          kind = "exec";
          command = [ "corral-demo-agent" ];
          turn_timeout_s = 600;
          environment.DEMO_EFFECTS = "/var/lib/cowboy-agents/scout/effects.jsonl";
        };
      };
    };
  };

  networking.hostName = "machine";
  system.stateVersion = "26.11";
}
