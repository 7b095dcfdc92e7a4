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
      option = "${relay.option}.port";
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
in
{
  config.assertions = lib.mkIf cfg.enable (
    map (message: {
      assertion = false;
      inherit message;
    }) (ports ++ unknownServices ++ apis ++ veth)
  );
}
