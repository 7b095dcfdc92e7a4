# A wrapper that runs a service's program with the user, settings, groups and namespace of its unit.
# It shadows the plain program on PATH. See operator.sh.
{
  config,
  lib,
  pkgs,
  package,
  name,
  service,
  what,
  variable,
  secrets ? [ ],
  fallbacks ? [ ],
}:
let
  unit = config.systemd.services.${service};
  has = unit.serviceConfig;
in
pkgs.writeTextFile {
  name = "${name}-operator";
  executable = true;
  destination = "/bin/${name}";
  text = ''
    #!${pkgs.runtimeShell}
    NAME=${name}
    PROGRAM=${lib.getExe' package name}
    SYSTEMD_RUN=${config.systemd.package}/bin/systemd-run
    SERVICE=${service}
    WHAT=${what}
    SERVICE_USER=${has.User}
    VARIABLE=${variable}
    SETTINGS=${unit.environment.${variable}}
    SECRETS=(${lib.escapeShellArgs secrets})
    FALLBACKS=(${lib.escapeShellArgs fallbacks})
    MEMBER_OF=(${lib.escapeShellArgs (has.SupplementaryGroups or [ ])})
    NAMESPACE=${has.NetworkNamespacePath or ""}
    ${builtins.readFile ./operator.sh}'';
  meta.priority = 3;
}
