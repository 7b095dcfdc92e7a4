# The units of PostgreSQL and Synapse on the Debian machine of `./corral vm`, from the options by
# which nixpkgs' own modules make them on NixOS. What they run is in the image; see servers.py.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  inherit (config.services) postgresql;
  synapse = config.services.matrix-synapse;

  inherit (import ../../modules/common/synapse.nix { inherit lib config; }) url;
  databaseUnits = lib.optional (
    postgresql.enable && synapse.settings.database.name == "psycopg2"
  ) "postgresql.target";

  cluster = "/var/lib/postgresql/main";

  database = name: ''
    SELECT 'CREATE DATABASE "${name}"'
    WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = '${name}') \gexec
  '';
  role =
    one:
    ''
      SELECT 'CREATE ROLE "${one.name}" LOGIN'
      WHERE NOT EXISTS (SELECT FROM pg_roles WHERE rolname = '${one.name}') \gexec
    ''
    + lib.optionalString one.ensureDBOwnership ''
      ALTER DATABASE "${one.name}" OWNER TO "${one.name}";
    '';

  # The cluster of the image refuses hosts.
  access = pkgs.writeText "pg_hba.conf" ''
    ${postgresql.authentication}
    local all all peer
  '';
  hosts = [
    "listen_addresses=*"
    "hba_file=${access}"
  ];
  value = one: if builtins.isBool one then lib.boolToString one else toString one;
  given = lib.mapAttrsToList (name: one: "${name}=${value one}") postgresql.settings;
  listening = if postgresql.enableTCPIP then hosts else [ "listen_addresses=localhost" ];
  words = map (word: " -c ${word}") (listening ++ given);

  state = "/var/lib/matrix-synapse";
  configArguments = lib.concatMapStringsSep " " (file: "-c ${file}") (
    [ "/etc/matrix-synapse/homeserver.json" ] ++ synapse.extraConfigFiles
  );
  signingKey = synapse.settings.signing_key_path;
  # What nixpkgs' module sets, too.
  homeserver = {
    report_stats = false;
    listeners = [
      {
        type = "http";
        port = 8008;
        bind_addresses = [ "127.0.0.1" ];
        x_forwarded = true;
        resources = [ { names = [ "client" ]; } ];
      }
    ];
  }
  // synapse.settings
  // {
    database = {
      inherit (synapse.settings.database) name;
      args = lib.filterAttrs (_: argument: argument != null) synapse.settings.database.args;
    };
    log_config = "/etc/matrix-synapse/log.json";
    pid_file = "/run/matrix-synapse.pid";
  };
  log = {
    version = 1;
    formatters.plain.format = "%(levelname)s %(name)s %(message)s";
    handlers.journal = {
      class = "logging.StreamHandler";
      formatter = "plain";
    };
    loggers."synapse.appservice".level = "INFO";
    root = {
      level = "WARNING";
      handlers = [ "journal" ];
    };
    disable_existing_loggers = false;
  };
in
{
  imports = [ ./nginx.nix ];

  config = lib.mkMerge [
    {
      # Debian's profile always replaces PATH. NixOS's does so only once.
      environment.etc.profile.text = ''
        [ -n "$__NIXOS_SET_ENVIRONMENT_DONE" ] || PATH=/run/current-system/sw/bin:/usr/sbin:/usr/bin
      '';
    }

    (lib.mkIf postgresql.enable {
      users.users.postgres = {
        isSystemUser = true;
        group = "postgres";
        home = "/var/lib/postgresql";
      };
      users.groups.postgres = { };
      services.postgresql.dataDir = cluster;

      systemd.targets.postgresql = {
        description = "PostgreSQL";
        wantedBy = [ "multi-user.target" ];
        requires = [
          "postgresql.service"
          "postgresql-setup.service"
        ];
      };

      systemd.services = {
        postgresql = {
          description = "PostgreSQL Server";
          wants = [ "postgresql.target" ];
          partOf = [ "postgresql.target" ];
          after = [ "network.target" ];
          environment.PGDATA = cluster;
          # The image has a cluster; one that was lost is made anew, as on NixOS.
          path = [
            pkgs.coreutils
            pkgs.postgresql
          ];
          preStart = ''
            if [ ! -e ${cluster}/PG_VERSION ]; then
              initdb --auth-local=peer --auth-host=reject
              printf '%s\n' "listen_addresses = '''" 'jit = off' 'shared_buffers = 16MB' \
                >>${cluster}/postgresql.conf
            fi
          '';
          # As nixpkgs has it, like the dependencies and the restart settings of both servers.
          unitConfig = {
            StartLimitBurst = 5;
            StartLimitIntervalSec = 605;
          };
          serviceConfig = {
            Type = "notify";
            ExecStart = "${pkgs.postgresql}/bin/postgres${lib.concatStrings words}";
            User = "postgres";
            Group = "postgres";
            RuntimeDirectory = "postgresql";
            KillSignal = "SIGINT";
            KillMode = "mixed";
            TimeoutSec = 120;
            Restart = "always";
          };
        };

        postgresql-setup = {
          description = "PostgreSQL's databases and users";
          requires = [ "postgresql.service" ];
          after = [ "postgresql.service" ];
          path = [ pkgs.postgresql ];
          environment.PGPORT = toString postgresql.settings.port;
          script = ''
            until pg_isready --quiet; do
              systemctl is-active --quiet postgresql.service || exit 1
              sleep 0.1
            done
            psql --quiet --no-psqlrc --set=ON_ERROR_STOP=1 <<'SQL'
            ${lib.concatMapStrings database postgresql.ensureDatabases}
            ${lib.concatMapStrings role postgresql.ensureUsers}
            SQL
          '';
          serviceConfig = {
            Type = "oneshot";
            RemainAfterExit = true;
            User = "postgres";
            Group = "postgres";
          };
        };
      };
    })

    (lib.mkIf synapse.enable {
      users.users.matrix-synapse = {
        isSystemUser = true;
        group = "matrix-synapse";
        home = state;
        createHome = true;
      };
      users.groups.matrix-synapse = { };

      # NixOS has it under this name; it reads the file of the shared secret.
      environment.systemPackages = [
        (pkgs.writeShellScriptBin "matrix-synapse-register_new_matrix_user" ''
          exec /opt/synapse/bin/python -I -m synapse._scripts.register_new_matrix_user \
            "$@" ${configArguments} '${url}'
        '')
      ];

      environment.etc = {
        "matrix-synapse/homeserver.json".text = builtins.toJSON homeserver;
        "matrix-synapse/log.json".text = builtins.toJSON log;
      };

      systemd.services.matrix-synapse = {
        description = "Synapse Matrix homeserver";
        wantedBy = [ "multi-user.target" ];
        after = [ "network.target" ] ++ databaseUnits;
        requires = databaseUnits;
        path = [ pkgs.coreutils ];
        restartTriggers = [ config.environment.etc."matrix-synapse/homeserver.json".source ];
        # The guest has PyYAML, which `python3.withPackages` would bring, only here.
        environment.PYTHONPATH = "/opt/synapse/lib/python3.14/site-packages";
        preStart = ''
          if [ ! -e ${signingKey} ]; then
            umask 077
            echo "ed25519 a_vm $(head -c 32 /dev/urandom | base64 | tr -d =)" >${signingKey}
          fi
        '';
        serviceConfig = {
          Type = "notify";
          ExecStart = "${lib.getExe pkgs.matrix-synapse} ${configArguments}";
          User = "matrix-synapse";
          Group = "matrix-synapse";
          WorkingDirectory = state;
          RuntimeDirectory = "matrix-synapse";
          RuntimeDirectoryPreserve = true;
          Restart = "on-failure";
          UMask = "0027";
        };
      };
    })
  ];
}
