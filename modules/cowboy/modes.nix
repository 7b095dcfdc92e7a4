# A runner's vendor and modes. `corral doctor` and `corral up` read the same tables.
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

  variable = vendor.variable or "";
  ofVariable = runner.environment.${variable} or "";
  ofPreset = presets.${toString runner.preset}.runner.environment.${variable} or "";

  first = lib.findFirst (mode: mode != null && mode != "") "" [
    runner.mode
    ofVariable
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
{
  # The first mode in which the agent approves tool calls by itself, or null.
  firstUnasked = lib.findFirst isUnasked null (
    [ first ] ++ lib.optionals (runner.modes != null) runner.modes
  );

  # The vendor's mode with this freedom, or null.
  withFreedom =
    freedom:
    lib.findFirst (mode: vendor.freedom.${mode} == freedom) null (
      lib.attrNames (vendor.freedom or { })
    );

  # Whether the host has chosen a mode in the vendor's variable.
  isChosenByVariable =
    !lib.elem ofVariable [
      ""
      ofPreset
      (vendor.default or "")
    ];
}
