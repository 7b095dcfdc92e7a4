# Synapse and PostgreSQL as far as the bridge's module sets or reads them; their units are not here.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  inherit (lib) mkOption types;
  option = type: default: mkOption { inherit type default; };
  derived =
    type: default:
    mkOption {
      inherit type default;
      defaultText = lib.literalMD "derived from other options";
    };
  inherit (config.services.matrix-synapse) dataDir settings;
  usesSqlite = settings.database.name == "sqlite3";
in
{
  options.services = {
    matrix-synapse = {
      enable = lib.mkEnableOption "matrix.org synapse, the reference homeserver";
      dataDir = option types.str "/var/lib/matrix-synapse";
      serviceUnit = mkOption { type = types.str; };
      configFile = mkOption { type = types.path; };
      extraConfigFiles = option (types.listOf types.path) [ ];
      settings = option (types.submodule {
        freeformType = (pkgs.formats.yaml { }).type;
        options = {
          server_name = derived types.str config.networking.hostName;
          database.name = derived (types.enum [
            "sqlite3"
            "psycopg2"
          ]) "psycopg2";
          database.args = {
            database = derived types.str (
              if usesSqlite then "${dataDir}/homeserver.db" else "matrix-synapse"
            );
            user = derived (types.nullOr types.str) (if usesSqlite then null else "matrix-synapse");
          };
          max_upload_size = option types.str "50M";
          media_store_path = derived types.path "${dataDir}/media_store";
          signing_key_path = derived types.path "${dataDir}/homeserver.signing.key";
          app_service_config_files = option (types.listOf types.path) [ ];
        };
      }) { };
    };

    mautrix-signal = {
      enable = option types.bool false;
      package = derived types.package pkgs.mautrix-signal;
      settings = derived (pkgs.formats.json { }).type { };
    };

    postgresql = {
      enable = lib.mkEnableOption "PostgreSQL Server";
      package = mkOption { type = types.package; };
      dataDir = mkOption { type = types.path; };
      enableTCPIP = option types.bool false;
      authentication = option types.lines "";
      settings = option (types.submodule {
        freeformType = types.attrsOf (
          types.oneOf [
            types.bool
            types.float
            types.int
            types.str
          ]
        );
        options.port = option types.port 5432;
      }) { };
      ensureDatabases = option (types.listOf types.str) [ ];
      ensureUsers = option (types.listOf (
        types.submodule {
          options = {
            name = mkOption { type = types.str; };
            ensureDBOwnership = option types.bool false;
          };
        }
      )) [ ];
    };
  };

  config.services.matrix-synapse = {
    serviceUnit = "matrix-synapse.service";
    configFile = pkgs.writeText "homeserver.yaml" (builtins.toJSON settings);
  };
  config.services.postgresql = {
    package = lib.mkDefault pkgs.postgresql;
    dataDir = lib.mkDefault "/var/lib/postgresql";
  };
}
