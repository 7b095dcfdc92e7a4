# Assertions on `isolate` and what needs it. Each message starts with the option to change.
{ config, lib, ... }:
let
  cfg = config.services.cowboy;
  derived = import ./derived.nix { inherit lib cfg; };

  withoutIsolation =
    options:
    let
      inProject = key: lib.any (project: project.${key} != null) (derived.projects options);
      isSet = {
        "egress.askableHosts" = options.egress.askableHosts != [ ];
        owner = options.owner != null;
        "sandbox.readable" = options.sandbox.readable != [ ];
        "sandbox.writable" = options.sandbox.writable != [ ];
        inherit (options) unattended;
      };
    in
    map (name: "${name}: needs isolate = true") (lib.attrNames (lib.filterAttrs (_: lib.id) isSet))
    ++ map (key: "isolate: must be true for a project's ${key}") (
      lib.filter inProject [
        "tokenFile"
        "token_env"
      ]
    );

  hasNamespaces = config.security.allowUserNamespaces or true;
  hasBridge = (config.services.a2a-gateway.clients or { }) ? ${derived.bridgeClient};
  withIsolation =
    options:
    lib.optional (derived.wakes options) "isolate: cannot confine the live session of kind \"tamq\""
    ++ lib.optional (!hasNamespaces) "isolate: needs security.allowUserNamespaces = true"
    ++ lib.optional (options.owner != null && !hasBridge) (
      "owner: must write through services.a2a-gateway.clients.${derived.bridgeClient}, "
      + "which is not set"
    );

  ofToken =
    options: token:
    let
      conflicts = other: other.variable == token.variable && other.file != token.file;
    in
    map (text: "${token.option}: ${text}") (
      lib.optional (derived.isGivenToRuns token.file) (
        "runs could read this token; "
        + "remove the file from the agents' credentials, environmentFiles and sandbox paths"
      )
      ++ lib.optional (token.project.checkout == "shared") "needs checkout = \"clone\""
      ++ lib.optional (
        options.credentials ? ${token.credential}
      ) "needs the credential name ${token.credential}; rename that entry of credentials"
      ++ lib.optional (lib.any conflicts (
        derived.tokens options
      )) "a different project has the same name or token_env; rename one"
    );

  inherit (import ../egress/credentials.nix { inherit lib; }) mayHaveOwn;
  billing = import ./billing.nix { inherit lib; };

  # Evaluation cannot read secret files, so the runner checks again, in spending/countable.py.
  obstaclesToCounting =
    options: runner:
    let
      clouds = billing.clouds runner;
    in
    if !options.isolate then
      [ "only the proxy of isolate = true counts model calls" ]
    else if clouds != [ ] then
      [ "with ${lib.head clouds}, the model calls bypass the key proxy" ]
    else
      lib.optional (options.apis == { } && !mayHaveOwn options) (
        "the agent has no API key, and a login or a server without a key bypasses the key proxy; "
        + "set apis.<name>.keyFile"
      );

  ofCap =
    options: source:
    let
      runner = derived.runnerOf options source;
      place = if source.runner == null then "runner" else "sources.${source.name}.runner";
      cap = runner.task_cost_max or null;
    in
    lib.optionals (builtins.isInt cap || builtins.isFloat cap) (
      map (text: "${place}.task_cost_max: cannot be enforced: ${text}") (
        obstaclesToCounting options runner
      )
    );

  ofUnattended =
    options:
    let
      isCoding = source: (derived.runnerOf options source).kind == "acp";
    in
    lib.optional (
      options.unattended && !lib.any isCoding (lib.attrValues options.sources)
    ) "unattended: needs a coding agent; set runner.preset, or a runner of kind \"acp\"";

  ofForge =
    forge:
    lib.optional (forge.url != null && forge.server == null) (
      "${forge.option}.forge_url: must be like https://git.example.org, "
      + "with a host name and without a login"
    );

  ofAgent =
    options:
    map
      (text: {
        assertion = false;
        message = "services.cowboy.agents.${options.name}.${text}";
      })
      (
        lib.unique (lib.concatMap (ofCap options) (lib.attrValues options.sources))
        ++ ofUnattended options
        ++ (
          if options.isolate then
            withIsolation options
            ++ lib.concatMap (ofToken options) (derived.tokens options)
            ++ lib.concatMap ofForge (derived.forges options)
          else
            withoutIsolation options
        )
      );
in
{
  config.assertions = lib.mkIf cfg.enable (lib.concatMap ofAgent (lib.attrValues derived.agents));
}
