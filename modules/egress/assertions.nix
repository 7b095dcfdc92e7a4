# Assertions on agents' network access. Each message starts with the option to change.
{ config, lib, ... }:
let
  cfg = config.services.cowboy;
  cowboy = import ../cowboy/derived.nix { inherit lib cfg; };
  derived = import ./derived.nix { inherit lib cfg; };

  ports = cowboy.corral.checks.repeated "port" (
    lib.optional cowboy.localRedis {
      option = "services.cowboy.redis.port";
      value = cfg.redis.port;
    }
    ++ map (relay: {
      option = relay.portOption or "${relay.option}.port";
      value = relay.port;
    }) derived.guarded
  );

  unknownServices = lib.concatMap (
    agent:
    map (
      name:
      "services.cowboy.agents.${agent.name}.hostServices: unknown service ${name}; "
      + "set services.cowboy.hostServices.${name}.port"
    ) (lib.filter (name: !cfg.hostServices ? ${name}) agent.hostServices)
  ) (lib.attrValues cowboy.agents);

  apis = lib.concatMap (
    { api, option, ... }:
    lib.optional (api.url == null) "${option}.url: is required; ${api.name} is not a known provider"
    ++ lib.optional (cowboy.isGivenToRuns api.keyFile) (
      "${option}.keyFile: runs could read this key; "
      + "remove the file from the agents' credentials, environmentFiles and sandbox paths"
    )
  ) derived.apis;

  # With other addresses the route fails, and Redis stops with the namespace.
  veth =
    let
      number = address: lib.foldl' (sum: octet: sum * 256 + lib.toInt octet) 0 (octets address);
      octets = lib.splitString ".";
      host = number cfg.namespace.hostAddress;
      inside = number cfg.namespace.insideAddress;
      isPair = host != inside && host / 4 == inside / 4 && lib.mod (lib.max host inside) 4 != 3;
    in
    lib.optional (cfg.namespace.egress != [ ] && !isPair) (
      "services.cowboy.namespace.insideAddress: must be the other host address in the /30 of "
      + "hostAddress, as in 10.213.0.1 and 10.213.0.2"
    );

  # Without a bridge here, another host decides who may use an agent.
  isPrivate =
    agent:
    let
      bridge = config.services.a2a-bridge or { enable = false; };
      isOnePerson =
        users: users != null && lib.length users == 1 && !lib.hasInfix "*" (lib.head users);
    in
    if bridge.enable && bridge.agents ? ${agent} then
      isOnePerson bridge.settings.allowed_senders
      || isOnePerson bridge.agents.${agent}.allowed_senders
    else
      !(config.services.a2a-gateway.enable or false);

  subscriptions = lib.concatMap (
    {
      agent,
      api,
      option,
      ...
    }:
    lib.optional (api.keyVariable == "CLAUDE_CODE_OAUTH_TOKEN" && !isPrivate agent) (
      "${option}.keyVariable: everybody who may use ${agent} also uses this subscription, "
      + "and Anthropic's terms forbid sharing it; use an API key, or name only its holder in "
      + "the bridge's allowed_senders"
    )
  ) derived.apis;
in
{
  config.warnings = lib.mkIf cfg.enable subscriptions;
  config.assertions = lib.mkIf cfg.enable (
    map (message: {
      assertion = false;
      inherit message;
    }) (ports ++ unknownServices ++ apis ++ veth)
  );
}
