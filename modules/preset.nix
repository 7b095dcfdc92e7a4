# The preset connects cowboy, TAMQ, the gateway and the bridge. It sets only defaults, and does not
# enable Synapse.
{ config, lib, ... }:
let
  inherit (lib) mapAttrs mkDefault mkIf;
  inherit (config) services;
  gateway = services.a2a-gateway;
  bridge = services.a2a-bridge;
  derived = import ./cowboy/derived.nix {
    inherit lib;
    cfg = services.cowboy;
  };

  client = derived.bridgeClient;
  urlOf = agent: "unix:${gateway.socket}:/a2a/${agent}/";

  # A remote agent with the same name must not get this gateway's token.
  isHere = agent: gateway.clients ? ${client} && bridge.agents.${agent}.url == urlOf agent;

  tamqOf = lib.mapAttrs' (_: agent: lib.nameValuePair agent.user (mkDefault { })) (
    lib.filterAttrs (_: derived.wakes) derived.agents
  );
in
{
  options.services.corral.enable = lib.mkEnableOption ''
    cowboy, the gateway and the bridge on one host, with every agent available in rooms, and TAMQ
    where a runner needs it. The preset sets only defaults'';

  config = mkIf services.corral.enable {
    services = {
      cowboy.enable = mkDefault true;

      tamq.users = tamqOf;

      a2a-gateway = {
        enable = mkDefault true;
        agents = mapAttrs (_: _: mkDefault { }) derived.agents;
        clients = mkIf bridge.enable { ${client} = mkDefault { }; };
      };

      a2a-bridge = {
        enable = mkDefault true;
        agents = mkIf (bridge.enable && gateway.enable) (
          mapAttrs (agent: _: {
            url = mkDefault (urlOf agent);
            tokenFile = mkIf (isHere agent) (mkDefault gateway.clients.${client}.tokenPath);
            # The gateway deduplicates messages.
            idempotent = mkDefault true;
          }) gateway.agents
        );
      };
    };
  };
}
