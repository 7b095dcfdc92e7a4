# Names, paths and settings derived from the options.
{ lib, cfg }:
let
  corral = import ../lib;
  inherit (corral) names;

  inherit (import ../common/settings-options.nix { inherit lib; }) schemas withoutUnset;

  # Keyed by the checked name, so that an invalid name fails before it is used.
  byName = lib.mapAttrs' (_: options: lib.nameValuePair options.name options);

  agents = byName (lib.filterAttrs (_: agent: agent.enable) cfg.agents);

  runnerOf =
    agent: source:
    if source.runner != null then
      source.runner
    else if agent.runner != null then
      agent.runner
    else
      noRunner;

  projectsOf = options: if options.projects or null == null then { } else options.projects;

  # The runner takes a project's `tokenFile` as the value of this variable.
  tokenVariable =
    name: project:
    if project.token_env != null then
      project.token_env
    else
      "FORGE_TOKEN_${lib.toUpper (lib.replaceStrings [ "-" ] [ "_" ] name)}";

  projectSettings =
    name: project:
    withoutUnset (removeAttrs project [ "tokenFile" ])
    // lib.optionalAttrs (project.tokenFile != null) { token_env = tokenVariable name project; };

  # The agent's projects that have a token, each with its name and its option below the agent.
  withTokens =
    agent:
    let
      place = source: if source.runner == null then "runner" else "sources.${source.name}.runner";
      ofSource =
        source:
        lib.mapAttrsToList (name: project: {
          inherit name project;
          option = "${place source}.projects.${name}";
        }) (projectsOf (runnerOf agent source));
      hasToken = { project, ... }: project.tokenFile != null || project.token_env != null;
    in
    lib.unique (lib.filter hasToken (lib.concatMap ofSource (lib.attrValues agent.sources)));

  forgeHosts = import ../egress/forges.nix { inherit lib; };

  # A placeholder, so that assertions.nix can report the missing runner.
  noRunner = {
    kind = "echo";
  };

  runner =
    agent: options:
    withoutUnset (builtins.intersectAttrs schemas.runners.${options.kind} options)
    // {
      inherit (options) kind;
    }
    // lib.optionalAttrs (options.kind == "acp" && options.projects != null) {
      projects = lib.mapAttrs projectSettings options.projects;
    }
    // lib.optionalAttrs (options.kind == "tamq") {
      socket = "${cfg.tamqDirectory}/${agent.user}/tamq.sock";
    };

  source =
    agent: options:
    withoutUnset (builtins.intersectAttrs schemas.source options)
    // {
      client = { inherit (options.client) units; };
      runner = runner agent (runnerOf agent options);
    };

  paths = {
    config = "/etc/cowboy";
    state = "/var/lib/cowboy";
    runtime = cfg.runtimeDir;
  };

  topology = corral.topology "services.cowboy." {
    agents = lib.mapAttrs (_: agent: {
      inherit (agent) user;
      limits = withoutUnset agent.limits;
      sources = lib.mapAttrs (_: source agent) (byName agent.sources);
    }) agents;
    inherit paths;
    redis.settings = {
      inherit (cfg.redis) maxmemory;
    }
    // cfg.redis.settings;
  };

  credentials = corral.credentials.table topology;
in
rec {
  inherit
    agents
    corral
    credentials
    names
    paths
    runnerOf
    topology
    ;

  user_name_max_bytes = 31;

  # NixOS aborts on a longer name before assertions.nix can name the option.
  withUsers = lib.filterAttrs (
    agent: _: builtins.stringLength (names.daemonUser agent) <= user_name_max_bytes
  ) agents;

  # Fixed names, each in one place.
  units = {
    namespace = "cowboy-ns.service";
    secrets = "cowboy-secrets.service";
    redis = "redis-cowboy.service";
  };

  # The bridge's client name at the gateway.
  bridgeClient = "bridge";

  namespacePath = "/run/netns/${cfg.namespace.name}";
  aclFile = "${paths.runtime}/redis.acl";
  environmentFile = "${paths.runtime}/operator-redis.env";
  localRedis = cfg.redis.external.url == null;
  redisUrl =
    if localRedis then "redis://127.0.0.1:${toString cfg.redis.port}" else cfg.redis.external.url;
  redisClient = import ../redis/client.nix { inherit lib cfg; };

  # The runner's socket and records are apart from the daemon's: another user owns them.
  runnerRuntime = "${paths.runtime}-runner";
  daemonDirectory = agent: "${paths.runtime}/${agent}";
  runnerDirectory = agent: "${runnerRuntime}/${agent}";
  agentHome = agent: "/var/lib/cowboy-agents/${agent}";

  secretFile =
    credential: cfg.secrets.files.${credential} or "${cfg.secrets.directory}/${credential}";

  # "name:file" as LoadCredential= takes it.
  loadCredential = as: credential: "${as}:${secretFile credential}";

  clients = lib.concatLists (
    lib.mapAttrsToList (
      agent: options:
      lib.concatLists (
        lib.mapAttrsToList (
          source: set:
          map (unit: {
            inherit unit;
            option = "services.cowboy.agents.${agent}.sources.${source}.client.units";
            credential = names.credential (names.identity.source agent source);
          }) set.client.units
        ) options.sources
      )
    ) topology.agents
  );

  members = lib.unique (
    [ units.redis ]
    ++ lib.concatMap (agent: [
      (names.daemonUnit agent)
      (names.runnerUnit agent)
    ]) (lib.attrNames topology.agents)
    ++ map (client: client.unit) clients
  );

  # For each unit in the namespace.
  membership = {
    bindsTo = [ units.namespace ];
    after = [ units.namespace ];
    serviceConfig.NetworkNamespacePath = namespacePath;
  };

  # A Redis client joins the namespace only if the server is in it.
  redisNetwork = if localRedis then membership else { after = [ "network.target" ]; };

  # For each unit with a Redis password. It restarts with cowboy-secrets, and each start checks
  # that the ACL still matches the password files.
  holder = {
    requires = [ units.secrets ];
    after = [ units.secrets ];
    wants = [ "cowboy-rotate.service" ];
  };

  # The effective value of a timeout of a source's runner, or null.
  timeout =
    name: agent: source:
    let
      used = topology.agents.${agent}.sources.${source}.runner or noRunner;
    in
    used.${name} or schemas.runners.${used.kind}.${name}.default or null;

  # The size of the largest message that a source accepts, or null for the default.
  contentLimit =
    agent: source:
    let
      used = topology.agents.${agent}.sources.${source} or { };
      wakeLimit = 7168;
    in
    if (used.runner or noRunner).kind == "tamq" then
      lib.min wakeLimit (used.content_max_bytes or wakeLimit)
    else
      used.content_max_bytes or null;

  # Whether live sessions of the agent's user answer.
  wakes =
    agent: lib.any (source: (runnerOf agent source).kind == "tamq") (lib.attrValues agent.sources);

  # The projects of all of the agent's sources.
  projects =
    agent:
    lib.concatMap (source: lib.attrValues (projectsOf (runnerOf agent source))) (
      lib.attrValues agent.sources
    );

  # The token files of those projects.
  tokens =
    agent:
    lib.concatMap (
      {
        name,
        option,
        project,
      }:
      lib.optional (project.tokenFile != null) {
        inherit project;
        option = "${option}.tokenFile";
        file = project.tokenFile;
        credential = "forge-token-${name}";
        variable = tokenVariable name project;
      }
    ) (withTokens agent);

  # The forge of each project with a token. See egress/forges.nix for its `server`.
  forges =
    agent:
    map (one: {
      inherit (one) name option;
      url = forgeHosts.urlOf one.project;
      server = forgeHosts.locate one.project;
    }) (withTokens agent);

  # Whether people on a forge can start work of this runner.
  obeysForge =
    options:
    let
      fixes = project: (project.follow or null) == "fix";
      hasLabel = project: lib.defaultTo "" (project.issue_label or null) != "";
    in
    lib.any (project: fixes project || hasLabel project) (lib.attrValues (projectsOf options));

  # The files that the agent's runner loads: its credentials by name, and all of them.
  runnerCredentials =
    agent:
    lib.listToAttrs (map (token: lib.nameValuePair token.credential token.file) (tokens agent))
    // agent.credentials;
  runnerSecrets = agent: agent.environmentFiles ++ lib.attrValues (runnerCredentials agent);

  # Whether an option gives this file to the runs of any agent.
  isGivenToRuns =
    file:
    let
      normalise = path: toString (/. + builtins.unsafeDiscardStringContext path);
      filesOf =
        agent:
        agent.environmentFiles
        ++ lib.attrValues agent.credentials
        ++ agent.sandbox.readable
        ++ agent.sandbox.writable;
    in
    lib.elem (normalise file) (map normalise (lib.concatMap filesOf (lib.attrValues agents)));

  # Whether the agent's runner clones a project.
  clones = agent: lib.any (project: project.checkout != "shared") (projects agent);

  # Whether programs of the agent's user may call `cowboy post`.
  posts = agent: lib.elem true (lib.catAttrs "late_output" (lib.attrValues agent.sources));

  serviceName = lib.removeSuffix ".service";

  sourcesText =
    agent: builtins.toJSON (corral.sources.file agent topology.agents.${agent}) + "\n";
}
