# Assertions across options. Each message starts with the option to change.
{ config, lib, ... }:
let
  cfg = config.services.a2a-bridge;
  inherit (config.services) cowboy;
  derived = import ./derived.nix { inherit lib config; };
  agents = import ../cowboy/derived.nix {
    inherit lib;
    cfg = cowboy;
  };
  inherit (import ../lib) checks;

  at = path: "services.a2a-bridge.${path}";
  problem = message: {
    assertion = false;
    inherit message;
  };
  problemIf = condition: path: text: lib.optional condition (problem "${at path}: ${text}");

  withoutSynapse =
    "is required, because there is no Synapse on this host"
    + lib.optionalString config.services.corral.enable
      "; services.corral.enable enables the bridge, and ${at "enable"} = false disables it";
  homeserver =
    problemIf (cfg.homeserver.url == null) "homeserver.url" (
      if config.services.matrix-synapse.enable then
        "is required, because Synapse has no TCP client listener without TLS"
      else
        withoutSynapse
    )
    ++ problemIf (cfg.homeserver.domain == null) "homeserver.domain" withoutSynapse;

  database =
    problemIf (cfg.database.createLocally && cfg.database.urlFile != null) "database.urlFile"
      "is not used with a database on this host; set ${at "database.createLocally"} to false"
    ++ problemIf (!cfg.database.createLocally && cfg.database.urlFile == null) "database.urlFile"
      "is required, because ${at "database.createLocally"} is false";

  inherit (config.services.postgresql.package) version;
  oldPostgres = lib.optional (cfg.database.createLocally && lib.versionOlder version "15") (
    problem (
      "services.postgresql.package: the bridge requires PostgreSQL 15 or later, not ${version}; "
      + "upgrade the cluster as the NixOS manual describes, and set this option"
    )
  );

  # Another process with a generated key could not read the shared key state.
  sharedKey = problemIf (
    cfg.encryption.enable && cfg.encryption.keyFile == null && derived.isSecondWorker
  ) "encryption.keyFile" "is required on a second worker; all workers must use the same key";

  tokens =
    problemIf (cfg.asTokenFile != null && cfg.asTokenFile == cfg.hsTokenFile) "hsTokenFile"
      "is also ${at "asTokenFile"}; the two tokens must differ";

  secret = path: "is a secret, and settings are in the Nix store; see ${at path}";
  elsewhere = path: "use the option ${at path}";
  settingsOfOurs = {
    agents = elsewhere "agents";
    as_token = secret "asTokenFile";
    hs_token = secret "hsTokenFile";
    database = secret "database";
    encryption = elsewhere "encryption.enable";
    encryption_key = secret "encryption.keyFile";
    homeserver_url = elsewhere "homeserver.url";
    schedules = elsewhere "schedules";
    server_name = elsewhere "homeserver.domain";
    webhooks = elsewhere "webhooks";
  };
  foreignSettings = map (name: problem "${at "settings.${name}"}: ${settingsOfOurs.${name}}") (
    lib.attrNames (builtins.intersectAttrs cfg.settings settingsOfOurs)
  );

  fallbacks = lib.concatLists (
    lib.mapAttrsToList (
      key: agent:
      problemIf (
        agent.issue_fallback != null
        && (agent.issue_fallback == agent.name || !(derived.agents ? ${agent.issue_fallback}))
      ) "agents.${key}.issue_fallback" "must be the name of another agent"
    ) cfg.agents
  );

  # An agent with this user could read the service's tokens and data.
  users = lib.optionals cowboy.enable (
    lib.mapAttrsToList (agent: options: {
      option = "services.cowboy.agents.${agent}.user";
      value = options.user;
    }) agents.agents
  );
in
{
  config = lib.mkIf cfg.enable {
    assertions =
      lib.optionals (!derived.hasAccounts) homeserver
      ++ database
      ++ oldPostgres
      ++ sharedKey
      ++ tokens
      ++ foreignSettings
      ++ fallbacks
      ++ problemIf (cfg.agents == { }) "agents" "at least one agent is required"
      ++ map problem (
        checks.repeated "user" (
          [
            {
              option = "services.a2a-bridge";
              value = derived.user;
            }
          ]
          ++ users
        )
      );
  };
}
