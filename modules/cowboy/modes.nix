# The first mode of a runner in which the agent approves tool calls by itself, or null.
# `corral doctor` reads the same table.
{ lib }:
runner:
let
  vendors = lib.importJSON ../../python/corral/runner/vendors/modes.json;
  presets = lib.importJSON ../../python/corral/runner/vendors/presets.json;

  # A word of the command may be a path, or a package with its version.
  words = lib.filter (word: !lib.hasInfix "=" word) runner.command;
  programs = map (part: lib.head (lib.splitString "@" part)) (
    lib.concatMap (lib.splitString "/") words
  );
  isRun = name: lib.elem (lib.head presets.${name}.runner.command) programs;
  name = lib.findFirst isRun runner.preset (lib.attrNames vendors);
  vendor = if name == null then { } else vendors.${name};

  first = lib.findFirst (mode: mode != null && mode != "") "" [
    runner.mode
    (runner.environment.${vendor.variable or ""} or null)
    (vendor.default or null)
  ];

  # An unknown agent may be any vendor's.
  candidates = if name == null then lib.attrValues vendors else [ vendor ];
  unasked = [
    "reviewed"
    "full"
  ];
  isUnasked = mode: lib.any (one: lib.elem (one.freedom.${mode} or null) unasked) candidates;
in
lib.findFirst isUnasked null ([ first ] ++ lib.optionals (runner.modes != null) runner.modes)
