# git's settings for an agent with projects, which usually belong to another user.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  cfg = config.services.cowboy;
  derived = import ./derived.nix { inherit lib cfg; };
  quote = text: ''"${lib.replaceStrings [ "\\" "\"" "\n" ] [ "\\\\" "\\\"" "\\n" ] text}"'';
  orElse = fallback: text: if text == "" then fallback else text;

  trust =
    project:
    let
      path = lib.removeSuffix "/" project.path;
    in
    ''
      directory = ${quote path}
      directory = ${quote "${path}/.git"}
    '';

  # A push is kept as one pack and starts no repacking. So it makes no directory in the source's
  # `objects`, where the owner might not be allowed to write.
  settings =
    options:
    pkgs.writeText "cowboy-${options.name}-gitconfig" ''
      [user]
      name = ${quote (orElse options.user (config.users.users.${options.user}.description or ""))}
      [receive]
      unpackLimit = 1
      autogc = false
      [include]
      path = /etc/gitconfig
      [safe]
      ${lib.concatMapStrings trust (derived.projects options)}
    '';

  runner = agent: options: {
    ${derived.serviceName (derived.names.runnerUnit agent)}.environment = {
      EMAIL = lib.mkDefault "${options.user}@${orElse "localhost" config.networking.hostName}";
      # Settings in GIT_CONFIG_COUNT would not reach the receiving side of a push.
      GIT_CONFIG_SYSTEM = lib.mkDefault "${settings options}";
    };
  };

  agents = lib.filterAttrs (_: options: derived.projects options != [ ]) derived.agents;
in
{
  config = lib.mkIf cfg.enable {
    systemd.services = lib.mkMerge (lib.mapAttrsToList runner agents);
  };
}
