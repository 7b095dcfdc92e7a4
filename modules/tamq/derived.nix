# Names, paths and settings derived from the options.
{ lib, cfg }:
rec {
  # Keyed by the checked name, so that an invalid name fails before it is used.
  users = lib.mapAttrs' (_: options: lib.nameValuePair options.name options) (
    lib.filterAttrs (_: user: user.enable) cfg.users
  );

  unitName = user: "tamq-${user}";
  directory = user: "${cfg.runtimeDir}/${user}";
  socket = user: "${directory user}/tamq.sock";

  # The longest socket path: `tamq run` names its socket by its pid.
  longestSocket = user: "${directory user}/pty-4194304.sock";

  state = user: "/var/lib/tamq/${user}";

  # Writable directories outside the unit's state directory.
  foreignFolders =
    user: options:
    lib.filter (folder: folder != null && !lib.hasPrefix "${state user}/" folder) [
      options.settings.capture_dir
      options.settings.metrics_dir
    ];

  settingsText =
    user: options:
    builtins.toJSON (
      lib.filterAttrs (_: value: value != null) options.settings
      // {
        socket = socket user;
        state_dir = state user;
      }
    )
    + "\n";
}
