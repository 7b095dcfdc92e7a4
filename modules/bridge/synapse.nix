# A Synapse on this host. It loads its own copy of the registration, so a failure of the bridge
# never stops it, and it restarts only when the registration's content changes.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  synapse = config.services.matrix-synapse;
  derived = import ./derived.nix { inherit lib config; };
  registration = "${derived.registrationUnit}.service";
  copy = "${synapse.dataDir}/a2a-bridge-registration.yaml";

  script =
    action:
    pkgs.writeShellScript "a2a-bridge-synapse-${action}" ''
      ACTION=${action}
      CURRENT=${derived.registrationFile}
      COPY=${lib.escapeShellArg copy}
      ${builtins.readFile ./synapse.sh}'';
in
{
  config = lib.mkIf (config.services.a2a-bridge.enable && synapse.enable && !derived.hasAccounts) {
    services.matrix-synapse.settings.app_service_config_files = [ copy ];

    systemd.services = {
      matrix-synapse = {
        wants = [ registration ];
        after = [ registration ];
        serviceConfig.ExecStartPre = lib.mkBefore [ "${script "copy"}" ];
      };
      # "+" runs the command as root.
      ${derived.registrationUnit}.serviceConfig.ExecStartPost = [ "+${script "restart"}" ];
    };
  };
}
