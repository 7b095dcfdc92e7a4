# Assertions across options. Each message starts with the option to change.
{ config, lib, ... }:
let
  cfg = config.services.cowboy;
  derived = import ./derived.nix { inherit lib cfg; };
  inherit (derived) agents names topology;

  longest = derived.corral.checks.socket_path_max_bytes;
  at = path: "services.cowboy.${path}";

  problem = message: {
    assertion = false;
    inherit message;
  };
  each = set: problems: lib.concatLists (lib.mapAttrsToList problems set);

  missingRunners = each agents (
    agent: options:
    each options.sources (
      source: set:
      lib.optional (set.runner == null && options.runner == null) {
        assertion = false;
        message =
          "${at "agents.${agent}.sources.${source}.runner"}: is not set, and neither is "
          + at "agents.${agent}.runner";
      }
    )
  );

  # A problem for each runner, of an agent or of a source, of which `wrong` is true.
  ofRunners =
    wrong: option: text:
    each agents (
      agent: options:
      each ({ "" = options.runner; } // lib.mapAttrs (_: set: set.runner) options.sources) (
        source: runner:
        let
          place = if source == "" then "runner" else "sources.${source}.runner";
        in
        lib.optional (runner != null && wrong runner) (
          problem "${at "agents.${agent}.${place}.${option}"}: ${text}"
        )
      )
    );

  missingCommand =
    kind:
    ofRunners (
      runner: runner.kind == kind && runner.command == [ ]
    ) "command" "is empty; kind \"${kind}\" needs one";

  # Ignoring this option would leave the operator believing that tool calls are restricted.
  unusedPermissions = ofRunners (
    runner: runner.kind != "acp" && runner.permissions != null
  ) "permissions" "applies only to kind \"acp\"";

  modesOf = import ./modes.nix { inherit lib; };
  modeWarnings = each agents (
    agent: options:
    let
      bridge = config.services.a2a-bridge or { };
      unanswered =
        kind: person:
        each (bridge.${kind} or { }) (
          name: job:
          let
            option = "services.a2a-bridge.${kind}.${name}";
          in
          lib.optional (
            job.agent == agent && job.${person} == null
          ) "also for ${option}, whose approvals are denied without an ${person}"
        );
      risksOf =
        runner:
        lib.optional (
          runner.permissions == "deny"
        ) "and permissions = \"deny\" refuses only what the agent still asks"
        ++ lib.optionals (runner.permissions != "allow") (
          unanswered "webhooks" "approver" ++ unanswered "schedules" "owner"
        );
      warningsOf =
        runner:
        let
          mode = (modesOf runner).firstUnasked;
          warning = "${at "agents.${agent}"}: the mode ${mode} runs commands without asking";
        in
        lib.optionals (runner != null && runner.kind == "acp" && mode != null) (
          map (risk: "${warning}, ${risk}") (risksOf runner)
        );
    in
    lib.unique (warningsOf options.runner ++ each options.sources (_: set: warningsOf set.runner))
  );

  missingRepos = ofRunners (
    runner: runner.kind == "tamq" && runner.repo == null
  ) "repo" "is not set; kind \"tamq\" needs one";

  # Settings that a host must not set.
  settingsOfOurs = {
    config_dir = "is set by the modules";
    daemon_user = "is set by the modules";
    redis_password = "is a secret, and would be in the Nix store; the daemon has its own";
    redis_url = "is set by the modules";
    redis_username = "is set by the modules";
    runner_dir = "is set by the modules";
    runner_user = "is set by the modules";
    runtime_dir = "is set by the modules; see ${at "runtimeDir"}";
    state_dir = "is set by the modules";
  };
  foreignSettings = each agents (
    agent: options:
    map (name: problem "${at "agents.${agent}.settings.${name}"}: ${settingsOfOurs.${name}}") (
      lib.attrNames (builtins.intersectAttrs options.settings settingsOfOurs)
    )
  );

  longUsers = each agents (
    agent: _:
    let
      user = names.daemonUser agent;
      bytes = builtins.stringLength user;
    in
    lib.optional (bytes > derived.user_name_max_bytes) (
      problem (
        "${at "agents.${agent}"}: its daemon's user ${user} has ${toString bytes} bytes; "
        + "the limit is ${toString derived.user_name_max_bytes}"
      )
    )
  );

  longSockets = each agents (
    agent: _:
    let
      socket = "${derived.runnerDirectory agent}/runner.sock";
      bytes = builtins.stringLength socket;
    in
    lib.optional (bytes > longest) (
      problem (
        "${at "runtimeDir"}: the socket path ${socket} has ${toString bytes} bytes; "
        + "the limit is ${toString longest}"
      )
    )
  );

  missingUsers = each agents (
    agent: options:
    lib.optional (!options.createUser && !(config.users.users ? ${options.user})) (
      problem (
        "${at "agents.${agent}.user"}: there is no user ${options.user}; declare it, "
        + "or set ${at "agents.${agent}.createUser"}"
      )
    )
  );

  # Two names of one uid are one user to the kernel, whatever they are called.
  usersWithUid =
    let
      entry =
        option: user:
        let
          uid = config.users.users.${user}.uid or null;
        in
        lib.optional (uid != null) {
          inherit option;
          value = toString uid;
        };
    in
    [
      {
        option = "users.users.root";
        value = "0";
      }
    ]
    ++ lib.optionals derived.localRedis (entry "users.users.redis-cowboy" server.user)
    ++ each agents (
      agent: options:
      entry (at "agents.${agent}.user") options.user
      ++ entry (at "agents.${agent}") (names.daemonUser agent)
    );

  unknownSecrets = each cfg.secrets.files (
    credential: _:
    lib.optional (!(derived.credentials ? ${credential})) (
      problem (
        "${at "secrets.files.${credential}"}: no identity has this credential; valid names: "
        + lib.concatStringsSep ", " (lib.attrNames derived.credentials)
      )
    )
  );

  missingClients = lib.concatMap (
    client:
    let
      service = config.systemd.services.${derived.serviceName client.unit};
    in
    lib.optional (!(service.serviceConfig ? ExecStart) && service.script == "") (
      problem "${client.option}: there is no service ${client.unit}; declare it in systemd.services"
    )
  ) derived.clients;

  externalRedis =
    let
      inherit (cfg.redis) external;
      requires =
        met: text: options:
        map (name: problem "${at "redis.external.${name}"}: requires ${text}") (
          lib.filter (name: !met && external.${name} != null) options
        );
    in
    requires (lib.hasPrefix "rediss" derived.redisUrl) "a rediss URL" [
      "caFile"
      "certFile"
    ]
    ++ requires (lib.hasInfix "+sentinel:" derived.redisUrl) "a Sentinel URL" [
      "sentinelUsername"
      "sentinelPasswordFile"
    ]
    ++ requires (external.certFile != null) (at "redis.external.certFile") [ "keyFile" ]
    ++ requires (!derived.localRedis) (at "redis.external.url") [ "minReplicas" ];

  server = config.services.redis.servers.cowboy;
  redisServer =
    let
      place = path: "services.redis.servers.cowboy.${path}";
      must = option: wanted: reason: {
        assertion = server.${option} == wanted;
        message = "${place option}: ${reason}";
      };
      durable = "an accepted entry must survive a power failure";

      setting = name: wanted: {
        assertion = server.settings.${name} == wanted;
        message = "${place "settings.${name}"}: must be ${builtins.toJSON wanted}";
      };
      # Redis ignores the case of setting names, and the last one wins. Settings that come from a
      # nixpkgs option are reported under that option.
      without = {
        appendonly = true;
        replicaof = true;
        requirepass = server.requirePass == null;
        slaveof = server.slaveOf == null;
        unixsocket = server.unixSocket == null;
        user = true;
      };
      unwanted = name: name != "appendOnly" && without.${lib.toLower name} or false;
    in
    [
      (must "unixSocket" null "must be null: a socket would cross the network namespace")
      (must "requirePass" null "must be null: the ACL file controls access")
      (must "requirePassFile" null "must be null: the ACL file controls access")
      (must "bind" "127.0.0.1" "must be 127.0.0.1, the loopback interface of the namespace")
      (must "openFirewall" false "must be false: Redis serves only the namespace")
      (must "appendOnly" true "must be true: ${durable}")
      (must "appendFsync" "always" "must be \"always\": ${durable}")
      (must "slaveOf" null "must be null: replication is asynchronous and can lose entries")
    ]
    ++ lib.mapAttrsToList setting {
      aclfile = derived.aclFile;
      inherit (server) appendOnly;
      appendfsync = server.appendFsync;
      maxmemory-policy = "noeviction";
      no-appendfsync-on-rewrite = "no";
    }
    ++ map (
      name: problem "${place "settings.${name}"}: must not be set: it breaks the guarantees"
    ) (lib.filter unwanted (lib.attrNames server.settings));
in
{
  config = lib.mkIf cfg.enable {
    warnings = modeWarnings;
    assertions =
      map problem (derived.corral.checks.problems "services.cowboy." topology)
      ++ missingRunners
      ++ missingCommand "exec"
      ++ missingCommand "acp"
      ++ unusedPermissions
      ++ missingRepos
      ++ foreignSettings
      ++ longUsers
      ++ longSockets
      ++ missingUsers
      ++ map problem (derived.corral.checks.repeated "uid" usersWithUid)
      ++ unknownSecrets
      ++ missingClients
      ++ externalRedis
      ++ lib.optionals derived.localRedis redisServer;
  };
}
