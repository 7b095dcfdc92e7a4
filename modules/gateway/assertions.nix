# Assertions across options. Each message starts with the option to change.
{ config, lib, ... }:
let
  cfg = config.services.a2a-gateway;
  derived = import ./derived.nix { inherit lib config; };
  cowboy = import ../cowboy/derived.nix {
    inherit lib;
    cfg = config.services.cowboy;
  };
  inherit (import ../lib) checks;
  issueOwners = import ./issue-owners.nix { inherit lib config; };

  at = path: "services.a2a-gateway.${path}";
  problem = message: {
    assertion = false;
    inherit message;
  };
  problemIf = condition: path: text: lib.optional condition (problem "${at path}: ${text}");

  absent = lib.concatMap (
    agent:
    problemIf (!cowboy.agents ? ${agent}) "agents.${agent}"
      "there is no services.cowboy.agents.${agent}, or it is disabled"
  ) (lib.attrNames derived.agents);

  tokens = checks.repeated "token" (
    lib.mapAttrsToList (client: options: {
      option = at "clients.${client}.tokenFile";
      value = derived.tokenFile client options;
    }) derived.clients
  );

  settingsOfOurs = {
    agents = "use the option ${at "agents"}";
    clients = "use the option ${at "clients"}";
    metrics_dir = "is set by the modules; see services.cowboy.metrics.directory";
    redis_url = "is set by the modules";
    socket = "is set by the modules";
    socket_mode = "is set by the modules";
    state_dir = "is set by the modules";
  };
  foreignSettings = map (name: problem "${at "settings.${name}"}: ${settingsOfOurs.${name}}") (
    lib.attrNames (builtins.intersectAttrs cfg.settings settingsOfOurs)
  );

  # A wildcard would expose the gateway without TLS on every network.
  wildcards = lib.concatMap (
    address:
    problemIf (lib.hasPrefix "0.0.0.0:" address || lib.hasPrefix "[::]:" address) "listen"
      "${address} is every address of the host; use a private address"
  ) cfg.listen;
  listened = checks.repeated "address" (
    lib.imap0 (number: value: {
      option = at "listen.${toString number}";
      inherit value;
    }) cfg.listen
  );

  # These settings configure the gateway's own listener, which is inside its unit's sandbox.
  given = lib.filterAttrs (_: value: value != null && value != "") cfg.settings;
  sandbox = config.systemd.services.${derived.unit}.serviceConfig;
  inNamespace = sandbox.NetworkNamespacePath or "" != "";
  useListen = "use the option ${at "listen"}, with a proxy in front of it for TLS";
  listenerWarnings = lib.optionals (inNamespace || !given ? listen) (
    map (
      name:
      "${at "settings.${name}"}: "
      + (
        if given ? listen then
          "other hosts cannot reach the gateway's own listener, which is in a network namespace"
        else
          "has no effect, because it applies only to the gateway's own listener"
      )
      + "; ${useListen}"
    ) (lib.filter (name: name == "listen" || lib.hasPrefix "tls" name) (lib.attrNames given))
  );

  # The gateway exits if it cannot bind its address.
  inherit (config.services.cowboy) namespace;
  address = toString (given.listen or "0.0.0.0:");
  canBind =
    if lib.hasPrefix "[" address then
      lib.hasInfix "AF_INET6" (toString sandbox.RestrictAddressFamilies)
    else
      lib.any (prefix: lib.hasPrefix prefix address) (
        [
          "0.0.0.0:"
          "127."
        ]
        ++ lib.optional (namespace.egress != [ ]) "${namespace.insideAddress}:"
      );
  unbound =
    problemIf (inNamespace && !canBind) "settings.listen"
      "the gateway cannot start, because its network namespace lacks ${address}; ${useListen}";

  # An agent with this user could read the service's tokens and data.
  users = lib.mapAttrsToList (agent: options: {
    option = "services.cowboy.agents.${agent}.user";
    value = options.user;
  }) cowboy.agents;

  # Only a bridge on this host knows that it must give these agents a budget, and only by their URL.
  bridge = config.services.a2a-bridge;
  hasBudget =
    agent:
    let
      isLimited =
        ghost: lib.defaultTo bridge.settings.unprompted_budget ghost.unprompted_budget != null;
      limits =
        ghost:
        lib.elem ghost.url (derived.urls agent.name) || ghost.name == agent.name && isLimited ghost;
    in
    bridge.enable && lib.any limits (lib.attrValues bridge.agents);
  lacksBudget = agent: derived.obeysForge agent && !hasBudget agent;
  budgetWarnings = map (
    agent:
    "services.cowboy.agents.${agent.name}: people on its forge can start work, which only a "
    + "bridge's unprompted_budget limits; set one on the bridge's host"
  ) (lib.filter lacksBudget (lib.attrValues derived.agents));
in
{
  config = lib.mkIf cfg.enable {
    warnings = listenerWarnings ++ budgetWarnings;
    assertions =
      problemIf (!config.services.cowboy.enable) "enable" "needs services.cowboy.enable"
      ++ problemIf (cfg.agents == { }) "agents" "at least one agent is required"
      ++ problemIf (cfg.clients == { }) "clients" "at least one client is required"
      ++ lib.optionals config.services.cowboy.enable absent
      ++ map problem (tokens ++ listened)
      ++ lib.optionals config.services.cowboy.enable (map problem issueOwners)
      ++ wildcards
      ++ unbound
      ++ foreignSettings
      ++ map problem (
        checks.repeated "user" (
          [
            {
              option = "services.a2a-gateway";
              value = derived.user;
            }
          ]
          ++ users
        )
      );
  };
}
