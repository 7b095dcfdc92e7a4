# How a runner's model calls are paid. Evaluation cannot read secret files, so the runner checks
# again, in spending/countable.py.
{ lib }:
let
  providers = lib.attrValues (lib.importJSON ../../python/corral/runner/vendors/providers.json);
  subscriptionToken = "CLAUDE_CODE_OAUTH_TOKEN";

  cloudSwitches = lib.concatStringsSep "|" [
    "CLAUDE_CODE_USE_(BEDROCK|MANTLE|ANTHROPIC_AWS|FOUNDRY|VERTEX|ANTHROPIC_GOOGLE)"
    "GOOGLE_GENAI_USE_VERTEXAI"
  ];
  selectsCloud =
    name: value:
    builtins.match cloudSwitches name != null
    && builtins.match "1|true|yes|on" (lib.toLower value) != null;
in
rec {
  # The runner's variables that send its calls to a cloud, past the key proxy.
  clouds = runner: lib.attrNames (lib.filterAttrs selectsCloud runner.environment);

  # Whether one of the agent's `apis` holds an API key for the runner's model.
  isByUse =
    agent: runner:
    let
      inherit (import ./modes.nix { inherit lib; } runner) keyVariable;
      usable = lib.filter (
        provider: keyVariable == null || provider.keyVariable == keyVariable
      ) providers;
      keys = lib.concatMap (one: [ one.keyVariable ] ++ lib.attrNames one.otherKeys) usable;
      given = lib.intersectLists keys (lib.catAttrs "keyVariable" (lib.attrValues agent.apis));
    in
    given != [ ] && !lib.elem subscriptionToken given && clouds runner == [ ];
}
