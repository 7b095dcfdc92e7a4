# The address of this host's PostgreSQL, from its module's options.
{ lib, config }:
let
  inherit (config.services.postgresql) settings;
  standard = "/run/postgresql";
  listed = lib.splitString "," (settings.unix_socket_directories or standard);
  directories = map lib.trim listed;
  directory = if lib.elem standard directories then standard else lib.head directories;
in
rec {
  inherit (settings) port;

  # Peer authentication: the URL contains no secret.
  url = user: database: "postgresql://${user}@/${database}?host=${directory}&port=${toString port}";
}
