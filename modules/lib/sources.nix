# The options of one source, and the file that the daemon and the runner read:
# <paths.config>/<agent>/sources.json. Limits that are not set are left out: their defaults
# are those of the program, in one place.
let
  names = import ./names.nix;
  types = import ./types.nix;
  util = import ./util.nix;
  schemas = import ./schemas.nix;
  inherit (builtins) mapAttrs removeAttrs;

  # Checks the type of a setting. `cowboy check-config` checks its range.
  checkerOf =
    schema:
    {
      any = _: value: value;
      boolean = types.bool;
      enum = types.oneOf schema.choices;
      integer = if schema.minimum or 0 > 0 then types.positive else types.unsigned;
      list = types.listOf (checkerOf schema.of);
      map = types.attrsOf {
        key = types.string;
        value = if schema.of.type == "string" then variableValue else checkerOf schema.of;
      };
      numberOrFalse =
        path: value: if builtins.isBool value && !value then value else types.number path value;
      record = structOf schema.settings { };
      inherit (types) number string;
    }
    .${schema.type};

  # `stricter` replaces the checkers of single settings.
  structOf =
    model: stricter:
    let
      checkers = mapAttrs (name: schema: stricter.${name} or (checkerOf schema)) model;
      isOptional = name: !model.${name}.required or false;
    in
    types.struct {
      required = removeAttrs checkers (builtins.filter isOptional (builtins.attrNames model));
      optional = checkers;
    };

  variable =
    path: name:
    if builtins.stringLength name > 128 || builtins.match "[A-Za-z_][A-Za-z0-9_]*" name == null then
      util.fail path "is not the name of an environment variable"
    else if util.hasPrefix "CORRAL_" name || name == "TRACEPARENT" then
      util.fail path "is set by the runner"
    else
      name;

  # The value is not shown in an error: an environment is where secrets end up by mistake.
  variableValue =
    path: value:
    if builtins.isString value then
      value
    else
      util.fail path "must be a string, not a ${builtins.typeOf value}";

  # No shell and no working directory to rely on: an absolute program, or a name in PATH.
  command =
    path: value:
    let
      words = types.nonEmptyListOf types.string path value;
      program = builtins.head words;
      relative = !util.hasPrefix "/" program && util.contains "/" program;
    in
    if relative then
      util.fail "${path}.0" "must be an absolute path, or a name to look up in PATH"
    else
      words;

  environment = types.attrsOf {
    key = variable;
    value = variableValue;
  };

  socket = types.matching {
    pattern = "/.*";
    max_bytes = 107;
    meaning = "an absolute path";
  };

  runners = mapAttrs (
    _: model: structOf (model // { kind.type = "string"; }) { inherit command environment socket; }
  ) schemas.runners;

  runner =
    path: value:
    let
      set = types.attrs path value;
      kindPath = util.child path "kind";
      kind = types.oneOf (builtins.attrNames runners) kindPath (
        set.kind or (util.fail kindPath "is missing")
      );
    in
    runners.${kind} path set;

  # Who holds the credential of the source's own identity: the producer of its inbox.
  client = types.struct {
    optional = {
      inherit (names) user;
      units = types.listOf names.unit;
    };
  };

  # For the settings that sources.json requires.
  defaults = {
    ack = "dispatch";
    on_interrupt = "notify";
    read_count = 10;
    reclaim_idle_ms = 600000;
  };

  clientDefaults = {
    user = "root";
    units = [ ];
  };
in
{
  inherit defaults;

  # The checked options of one source, with defaults.
  options =
    path: value:
    let
      set = types.struct {
        required = {
          inherit runner;
        };
        optional = mapAttrs (_: checkerOf) schemas.source // {
          inherit client;
        };
      } path value;
    in
    defaults // set // { client = clientDefaults // set.client or { }; };

  agentLimits = structOf schemas.limits { };

  # The contents of sources.json of one checked agent.
  file =
    agent: options:
    let
      entry =
        source: set:
        let
          keys = names.keys agent source;
        in
        removeAttrs set [ "client" ]
        // {
          stream = keys.inbox;
          inherit (keys) outbox;
          inherit (names) group;
          consumer = names.consumer source;
        };
    in
    {
      version = 1;
      inherit agent;
      sources = mapAttrs entry options.sources;
    }
    // (if options.limits == { } then { } else { inherit (options) limits; });
}
