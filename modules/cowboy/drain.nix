# Lets running turns finish before a switch or a changed secret restarts their runner. The units
# have no such stop command, because it would delay a shutdown too.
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
    cfg.package
    config.systemd.package
    pkgs.gnugrep
  ];
  script = pkgs.writeShellScript "cowboy-drain" ''
    export PATH=${lib.makeBinPath programs}
    NAMESPACE_UNIT=${derived.units.namespace}
    ${builtins.readFile ./drain.sh}'';
  hasSecrets = agent: derived.runnerSecrets agent != [ ];
in
{
  config = lib.mkIf (cfg.enable && cfg.drainOnSwitch) {
    # Checks run in the order of their names, and any other may still refuse the switch.
    system.preSwitchChecks.zz-cowboy-drain = ''${script} "''${2-}" "''${1-}"'';
    systemd.services = lib.mkIf (lib.any hasSecrets (lib.attrValues derived.agents)) {
      corral-rotate.environment.DRAIN = "${script}";
    };
  };
}
