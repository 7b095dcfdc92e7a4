# Names, paths and settings derived from the options.
{ lib, config }:
let
  cfg = config.services.a2a-gateway;
  cowboy = import ../cowboy/derived.nix {
    inherit lib;
    cfg = config.services.cowboy;
  };
  inherit (cowboy) names;
  withoutNulls = lib.filterAttrs (_: value: value != null);
in
rec {
  user = "a2a-gateway";
  unit = "a2a-gateway";
  listenUnit = "a2a-gateway-listen";
  tokensUnit = "a2a-gateway-tokens";

  runtime = "/run/a2a-gateway";
  socket = "${runtime}/socket";
  state = "/var/lib/a2a-gateway";
  # A separate directory, because another unit owns it.
  tokens = "/var/lib/a2a-gateway-tokens";

  # Keyed by the checked name, so that an invalid name fails before it is used.
  byName = lib.mapAttrs' (_: options: lib.nameValuePair options.name options);
  agents = byName cfg.agents;
  # `corral say` is a client of its own, so it sees no other client's tasks.
  clients = {
    corral-say.tokenFile = null;
  }
  // byName cfg.clients;

  tokenFile =
    client: options: if options.tokenFile != null then options.tokenFile else "${tokens}/${client}";
  made = lib.attrNames (lib.filterAttrs (_: options: options.tokenFile == null) clients);

  identity = agent: options: names.credential (names.identity.source agent options.source);

  # The passwords of the agents' sources are given by modules/cowboy/clients.nix.
  loadCredential = lib.mapAttrsToList (
    client: options: "client-${client}:${tokenFile client options}"
  ) clients;
  credential = name: "/run/credentials/${unit}.service/${name}";

  inherit (cowboy) redisClient;
  timeout = name: agent: cowboy.timeout name agent.name agent.source;
  sourceOf = agent: cowboy.topology.agents.${agent.name}.sources.${agent.source} or { };
  isAcp = agent: ((sourceOf agent).runner.kind or null) == "acp";
  sharesFiles = agent: isAcp agent && !(cowboy.agents.${agent.name}.isolate or false);
  hasScheduleTool = agent: (sourceOf agent).schedule_tool or false && isAcp agent;
  followsPulls =
    agent:
    lib.any (project: (project.token_env or null) != null && (project.follow or null) != "off") (
      lib.attrValues ((sourceOf agent).runner.projects or { })
    );
  obeysForge = agent: cowboy.obeysForge ((sourceOf agent).runner or { });
  needsBudget = agent: obeysForge agent || cowboy.agents.${agent.name}.unattended or false;
  issueProcesses =
    agent:
    let
      runner = (sourceOf agent).runner or { };
      hasToken = project: (project.token_env or null) != null;
      stated = runner.processes_max or null;
    in
    if !lib.any hasToken (lib.attrValues (runner.projects or { })) then
      null
    else if stated == null then
      4 # the runner's default
    else
      stated;

  isChat =
    agent:
    let
      command = (sourceOf agent).runner.command or [ ];
    in
    command != [ ] && baseNameOf (lib.head command) == "corral-chat";
  kindOf =
    agent:
    if isAcp agent then
      "acp"
    else if isChat agent then
      "chat"
    else
      "other";
  # Hand-off needs `corral up`.
  missingCommands =
    agent:
    [
      "handoff"
      "takeback"
    ]
    ++ lib.optional (((sourceOf agent).runner.projects or { }) == { }) "project";

  # The URLs at which a bridge can reach an agent.
  urls =
    agent:
    lib.concatMap (base: [
      "${base}/a2a/${agent}"
      "${base}/a2a/${agent}/"
    ]) ([ "unix:${socket}:" ] ++ map (address: "http://${address}") cfg.listen);

  agentSettings =
    agent: options:
    withoutNulls {
      inherit (options) source description;
      password_file = credential (identity agent options);
      skills = lib.mapNullable (map (skill: removeAttrs skill [ "_module" ])) options.skills;
      turn_timeout_s = timeout "turn_timeout_s" options;
      approval_timeout_s = timeout "approval_timeout_s" options;
      prompt_max_bytes = cowboy.contentLimit options.name options.source;
      schedule_tool = if hasScheduleTool options then true else null;
      shared_files = if sharesFiles options then true else null;
      kind = kindOf options;
      missing_commands = if isAcp options then missingCommands options else null;
      follows_pulls = if followsPulls options then true else null;
      issue_processes = issueProcesses options;
    };

  metricsDirectory = config.services.cowboy.metrics.directory;

  settingsText =
    builtins.toJSON (
      lib.optionalAttrs (cfg.listen != [ ]) { base_url = "http://${lib.head cfg.listen}"; }
      // withoutNulls cfg.settings
      // redisClient.settings "${unit}.service"
      // {
        inherit socket;
        # 0660: its group may connect.
        socket_mode = 432;
        state_dir = state;
        redis_url = cowboy.redisUrl;
        agents = lib.mapAttrs agentSettings agents;
        clients = lib.mapAttrs (client: _: credential "client-${client}") clients;
      }
      // lib.optionalAttrs (metricsDirectory != null) { metrics_dir = metricsDirectory; }
    )
    + "\n";
}
