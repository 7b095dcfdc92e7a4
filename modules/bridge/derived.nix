# Names, paths and settings derived from the options.
{ lib, config }:
let
  cfg = config.services.a2a-bridge;
  synapse = config.services.matrix-synapse;
  withoutNulls = lib.filterAttrs (_: value: value != null);
  inherit (import ../common/settings-options.nix { inherit lib; }) withoutUnset;
  gateway = import ../gateway/derived.nix { inherit lib config; };
  postgresql = import ../common/postgresql.nix { inherit lib config; };
  budgets = lib.importJSON ../../python/corral/local/config/budgets.json;

  # The agent of this host's gateway that has the URL, or null.
  findServed =
    url:
    lib.findFirst (agent: lib.elem url (gateway.urls agent.name)) null (
      lib.optionals config.services.a2a-gateway.enable (lib.attrValues gateway.agents)
    );

  # Defaults for an agent, which may be behind this host's gateway. Its timeouts come from its card.
  agentDefaults =
    options:
    let
      served = findServed options.url;
      budget = lib.defaultTo cfg.settings.agent_budget options.budget;
      hasCost = budget.cost or null != null;
      # The limit covers only what the agent's runner reports as counted on an API key.
      mayBeCounted = served == null || config.services.cowboy.agents.${served.name}.isolate or true;
    in
    lib.optionalAttrs (mayBeCounted && !hasCost) { inherit (budgets) daily_cost_max; }
    // lib.optionalAttrs (served != null && served.description != "") {
      inherit (served) description;
    };

  # An agent that works unattended, or for people on a forge, never runs without a budget.
  requiredBudget =
    options:
    let
      served = findServed options.url;
      own = lib.defaultTo cfg.settings.unprompted_budget options.unprompted_budget;
      hasLimit = own != null && withoutUnset own != { };
    in
    lib.optionalAttrs (served != null && gateway.needsBudget served && !hasLimit) {
      inherit (budgets) unprompted_budget;
    };
in
rec {
  inherit budgets;

  user = "a2a-bridge";
  unit = "a2a-bridge";
  registrationUnit = "a2a-bridge-registration";

  state = "/var/lib/a2a-bridge";
  registrationDirectory = "/run/a2a-bridge-registration";
  ghostsFile = "${state}/ghosts.json"; # every localpart that an agent has had
  registrationFile = "${registrationDirectory}/registration.yaml";

  # The group that may read the registration.
  registrationGroup = if synapse.enable && !hasAccounts then "matrix-synapse" else user;

  # With ordinary Matrix accounts the bridge is no appservice. The registration's unit then only
  # generates the encryption key.
  hasAccounts = accountServers != [ ];
  accountServers = lib.unique (
    map (account: lib.concatStringsSep ":" (lib.tail (lib.splitString ":" account))) (
      lib.remove null (lib.catAttrs "account" (lib.attrValues cfg.agents))
    )
  );

  # Synapse on SQLite reuses transaction ids after a restart.
  synapseOnSqlite = synapse.enable && synapse.settings.database.name == "sqlite3";

  isSecondWorker = cfg.settings.takes_transactions != null && !cfg.settings.takes_transactions;

  # Secrets that are given as files, or generated at first boot if null.
  tokens =
    lib.optionalAttrs (!hasAccounts) {
      as-token = cfg.asTokenFile;
      hs-token = cfg.hsTokenFile;
    }
    // lib.optionalAttrs cfg.encryption.enable { encryption-key = cfg.encryption.keyFile; };
  given = withoutNulls tokens;
  made = lib.attrNames (lib.filterAttrs (_: file: file == null) tokens);
  tokenFile = name: given.${name} or "${state}/${name}";

  # Keyed by the checked name, so that an invalid name fails before it is used.
  agents = lib.mapAttrs' (_: options: lib.nameValuePair options.name options) cfg.agents;

  # An agent's secret files, by setting. Agent names have no dot, so credential names are unique.
  agentSecrets =
    options:
    withoutNulls {
      token_file = options.tokenFile;
      api_key_file = options.apiKeyFile;
      oauth_client_secret_file = options.oauthClientSecretFile;
      account_password_file = options.accountPasswordFile;
      account_token_file = options.accountTokenFile;
    };
  credentialName =
    agent: key: "agent-${agent}" + lib.optionalString (key != "token_file") ".${key}";

  agentCredentials = lib.concatMapAttrs (
    agent: options:
    lib.mapAttrs' (key: lib.nameValuePair (credentialName agent key)) (agentSecrets options)
  ) agents;

  hookCredentials = lib.mapAttrs' (
    name: hook: lib.nameValuePair "webhook-${name}" hook.secretFile
  ) cfg.webhooks;
  hookSettings =
    name: hook:
    withoutUnset (removeAttrs hook [ "secretFile" ])
    // {
      secret_file = "/run/credentials/${unit}.service/webhook-${name}";
    };
  webhookAddress =
    let
      given = withoutNulls cfg.settings;
      host = given.webhook_host or "127.0.0.1";
      port = toString (given.webhook_port or 29332);
    in
    if lib.hasInfix ":" host then "[${host}]:${port}" else "${host}:${port}";

  credentials =
    lib.genAttrs (lib.attrNames tokens) tokenFile
    // lib.optionalAttrs (cfg.database.urlFile != null) { database = cfg.database.urlFile; }
    // agentCredentials
    // hookCredentials
    // lib.optionalAttrs (!hasAccounts) { former-ghosts = ghostsFile; };

  # systemd does not start a unit that lacks a credential. With these fallbacks, a missing file
  # stops only its webhook or its agent. corral-rotate restarts the bridge when the file is back.
  blankCredentials =
    map (name: "${name}:\\n") (
      lib.attrNames (lib.filterAttrs (_: isOperators) (agentCredentials // hookCredentials))
    )
    ++ lib.optional (!hasAccounts) "former-ghosts:[]";
  isOperators = file: file != null && !lib.hasPrefix "${gateway.tokens}/" file;

  # The encryption key is not watched: stored keys cannot be read with another one.
  watched = {
    ${registrationUnit} = lib.attrValues (removeAttrs given [ "encryption-key" ]);
    ${unit} = lib.filter isOperators (
      [ cfg.database.urlFile ] ++ lib.attrValues (agentCredentials // hookCredentials)
    );
  };

  loadCredentials = lib.mapAttrsToList (name: file: "${name}:${file}");

  agentSettings =
    agent: options:
    agentDefaults options
    // withoutUnset (
      removeAttrs options [
        "name"
        "tokenFile"
        "apiKeyFile"
        "oauthClientSecretFile"
        "accountPasswordFile"
        "accountTokenFile"
      ]
    )
    // requiredBudget options
    // lib.mapAttrs (key: _: "/run/credentials/${unit}.service/${credentialName agent key}") (
      agentSecrets options
    );

  settingsText =
    builtins.toJSON (
      withoutNulls { time_zone = config.time.timeZone; }
      // withoutUnset cfg.settings
      // withoutNulls {
        homeserver_url = cfg.homeserver.url;
        server_name = cfg.homeserver.domain;
        agents = lib.mapAttrs agentSettings agents;
      }
      // lib.optionalAttrs (cfg.webhooks != { }) {
        webhooks = lib.mapAttrs hookSettings cfg.webhooks;
      }
      // lib.optionalAttrs (cfg.schedules != { }) { schedules = withoutUnset cfg.schedules; }
      // lib.optionalAttrs cfg.encryption.enable { encryption = true; }
      // lib.optionalAttrs cfg.database.createLocally { database = postgresql.url user user; }
    )
    + "\n";
}
