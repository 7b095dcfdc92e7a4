# How a runner's model calls are paid. Evaluation cannot read secret files, so the runner checks
# again, in spending/countable.py.
{ lib }:
let
  cloudSwitches = lib.concatStringsSep "|" [
    "CLAUDE_CODE_USE_(BEDROCK|MANTLE|ANTHROPIC_AWS|FOUNDRY|VERTEX|ANTHROPIC_GOOGLE)"
    "GOOGLE_GENAI_USE_VERTEXAI"
  ];
  selectsCloud =
    name: value:
    builtins.match cloudSwitches name != null
    && builtins.match "1|true|yes|on" (lib.toLower value) != null;
in
{
  # The runner's variables that send its calls to a cloud, past the key proxy.
  clouds = runner: lib.attrNames (lib.filterAttrs selectsCloud runner.environment);
}
