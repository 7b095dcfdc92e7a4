# The defaults of a runner whose agent has `unattended`: what `corral up --unattended` saves.
{ lib }:
agent:
{ config, ... }:
let
  saved = lib.importJSON ../../python/corral/local/config/unattended.json;
  modes = import ./modes.nix { inherit lib; } config;

  mode = modes.withFreedom saved.freedom;
  projects = lib.attrNames (lib.defaultTo { } config.projects);

  # Weaker than mkDefault, so any value of the host's wins, but stronger than a preset's value.
  defaultsIf =
    condition: values:
    lib.mkIf (agent.unattended && config.kind == "acp" && condition) (
      lib.mapAttrs (_: lib.mkOverride 1100) values
    );
in
{
  config = lib.mkMerge [
    (defaultsIf true saved.always)
    (defaultsIf (mode != null && !modes.isChosenByVariable) { inherit mode; })
    (defaultsIf (lib.length projects == 1) { default_project = lib.head projects; })
  ];
}
