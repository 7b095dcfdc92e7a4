# The table of relays. A relay listens on `port` inside the namespace, admits only `users`, and
# forwards to `target` outside it. `unit` is the proxy behind the relay, if there is one.
{ lib, cfg }:
let
  cowboy = import ../cowboy/derived.nix { inherit lib cfg; };
  inherit (cowboy) agents;

  # isolation-assertions.nix reports an invalid address, and a token without `isolate`.
  forgesOf = options: lib.filter (forge: forge.server != null) (cowboy.forges options);

  # The runner's own proxy keeps a forge closed to sandboxes, and an askable host until a chat
  # allows it.
  hostsOf =
    options:
    lib.unique (
      options.egress.allowedHosts
      ++ options.egress.askableHosts
      ++ lib.concatMap (forge: forge.server.proxied) (forgesOf options)
    );

  # The forges on this host's loopback interface.
  localForges = lib.concatMap (
    agent:
    map (forge: {
      inherit (agent) user;
      inherit (forge.server) port;
      option = "services.cowboy.agents.${agent.name}.${forge.option}.forge_url";
    }) (lib.filter (forge: forge.server.isLocal) (forgesOf agent))
  ) (lib.attrValues agents);
  forgesAt = port: lib.filter (forge: forge.port == port) localForges;
  forgeUsers = port: lib.unique (lib.catAttrs "user" (forgesAt port));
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
    users = lib.unique (
      map (agent: agent.user) (
        lib.filter (agent: lib.elem service.name agent.hostServices) (lib.attrValues agents)
      )
      ++ forgeUsers service.port
    );
    target = "${service.address}:${toString service.port}";
  }) (lib.attrValues cfg.hostServices);

  # A local forge uses the relay of a host service with its port, or else gets its own.
  forges =
    let
      ports = lib.unique (lib.catAttrs "port" localForges);
    in
    map (port: rec {
      inherit port;
      inherit (lib.head (forgesAt port)) option;
      portOption = option;
      id = "forge-${toString port}";
      users = forgeUsers port;
      target = "127.0.0.1:${toString port}";
    }) (lib.subtractLists (lib.catAttrs "port" hostServices) ports);

  # The firewall also guards a service that no agent lists, so that doctor can show the denials.
  guarded = proxies ++ apis ++ hostServices ++ forges;
  relays = lib.filter (relay: relay.users != [ ]) guarded;
  hasAllowances = guarded != [ ] || cfg.namespace.egress != [ ];
}
