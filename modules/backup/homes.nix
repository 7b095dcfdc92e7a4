# Tells `corral backup` and `corral restore` where the agents' homes are.
{ config, lib, ... }:
let
  cfg = config.services.cowboy;
  derived = import ../cowboy/derived.nix { inherit lib cfg; };
  describe = agent: options: {
    inherit agent;
    inherit (options) user;
    folder = derived.agentHome agent;
  };
in
{
  config = lib.mkIf (cfg.enable && config.services.corral.backup.includeHomes) {
    environment.etc."corral/homes.json".text = builtins.toJSON {
      homes = lib.mapAttrsToList describe derived.agents;
    };
  };
}
