# Tells the runners of agents with `auto_continue` that a switch is what stops them.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.cowboy;
  derived = import ./derived.nix { inherit lib cfg; };
  programs = [
    pkgs.coreutils
    pkgs.util-linux
  ];
  script = pkgs.writeShellScript "cowboy-switch-lock" ''
    export PATH=${lib.makeBinPath programs}
    ${builtins.readFile ./switch-lock.sh}'';
  continues =
    agent:
    lib.any (source: source.runner.auto_continue or false) (
      lib.attrValues derived.topology.agents.${agent}.sources
    );
  folders = map derived.runnerDirectory (lib.filter continues (lib.attrNames derived.agents));
in
{
  config = lib.mkIf (cfg.enable && folders != [ ]) {
    # Its name sorts after the drain's, during which a stop is still an ordinary one.
    system.preSwitchChecks.zz-cowboy-lock = ''
      ${script} "''${2-}" ${lib.escapeShellArgs folders} || true
    '';
  };
}
