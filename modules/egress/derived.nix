# The table of relays. A relay listens on `port` inside the namespace, admits only `users`, and
# forwards to `target` outside it. `unit` is the proxy behind the relay, if there is one.
{ lib, cfg }:
let
  inherit (import ../cowboy/derived.nix { inherit lib cfg; }) agents;

  # The runner's own proxy keeps an askable host closed until a chat allows it.
  hostsOf = options: options.egress.allowedHosts ++ options.egress.askableHosts;
in
rec {
  # Not 127.0.0.1, so that the proxies' ports stay free for the host's own services.
  proxyAddress = "127.0.77.1";

  proxies = lib.mapAttrsToList (agent: options: rec {
    inherit agent;
    inherit (options.egress) port;
    allowedHosts = hostsOf options;
    id = "egress-${agent}";
    unit = "corral-${id}";
    option = "services.cowboy.agents.${agent}.egress";
    users = [ options.user ];
    target = "${proxyAddress}:${toString port}";
  }) (lib.filterAttrs (_: options: hostsOf options != [ ]) agents);

  apis = lib.concatMap (
    agent:
    map (api: rec {
      inherit agent api;
      inherit (api) port;
      id = "api-${agent}_${api.name}";
      unit = "corral-${id}";
      option = "services.cowboy.agents.${agent}.apis.${api.name}";
      users = [ agents.${agent}.user ];
      target = "/run/${unit}/socket";
    }) (lib.attrValues agents.${agent}.apis)
  ) (lib.attrNames agents);

  hostServices = map (service: {
    inherit (service) address name port;
    id = "host-${service.name}";
    option = "services.cowboy.hostServices.${service.name}";
    users = map (agent: agent.user) (
      lib.filter (agent: lib.elem service.name agent.hostServices) (lib.attrValues agents)
    );
    target = "${service.address}:${toString service.port}";
  }) (lib.attrValues cfg.hostServices);

  # The firewall also guards a service that no agent lists, so that doctor can show the denials.
  guarded = proxies ++ apis ++ hostServices;
  relays = lib.filter (relay: relay.users != [ ]) guarded;
  hasAllowances = guarded != [ ] || cfg.namespace.egress != [ ];
}
