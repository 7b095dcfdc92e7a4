# The address, database and directories of this host's Synapse, from its module's options.
{ lib, config }:
let
  inherit (config.services.matrix-synapse) dataDir settings;
  inherit (settings.database) args;
  media = settings.media_store_path;

  servesClients =
    listener:
    # On a Unix socket, `port` and `tls` are null.
    listener.port or null != null
    && listener.type or "http" == "http"
    && !(listener.tls or false)
    && lib.any (resource: lib.elem "client" resource.names) listener.resources;

  listenerUrl =
    listener:
    let
      bound = listener.bind_addresses or [ "127.0.0.1" ];
      has = address: lib.elem address bound;
      first = lib.head bound;
      host =
        if has "127.0.0.1" || has "0.0.0.0" || has "" then
          "127.0.0.1"
        else if has "::1" || has "::" then
          "[::1]"
        else if lib.hasInfix ":" first then
          "[${first}]"
        else
          first;
    in
    "http://${host}:${toString listener.port}";
in
rec {
  # The first plain-HTTP client listener and its URL, or null.
  listener = lib.findFirst servesClients null settings.listeners or [ ];
  url =
    if settings ? listeners then lib.mapNullable listenerUrl listener else "http://127.0.0.1:8008";

  directories = [ dataDir ] ++ lib.optional (!lib.hasPrefix "${dataDir}/" media) media;

  usesSqlite = settings.database.name == "sqlite3";
  hasLocalDatabase =
    usesSqlite
    || builtins.match "/.*|localhost|127[.]0[.]0[.]1|::1" (args.host or "localhost") != null;
}
