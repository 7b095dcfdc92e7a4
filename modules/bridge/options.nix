# The options of the bridge between Matrix rooms and A2A agents.
{
  config,
  lib,
  pkgs,
  ...
}:
let
  inherit (lib) mkEnableOption mkOption types;
  format = pkgs.formats.json { };
  optionTypes = import ../common/option-types.nix { inherit lib; };
  derived = import ./derived.nix { inherit lib config; };
  synapse = config.services.matrix-synapse;
  synapseUrl = (import ../common/synapse.nix { inherit lib config; }).url;
  # The password of an account on another server must not go to this one.
  usesLocalSynapse =
    synapse.enable && lib.all (name: name == synapse.settings.server_name) derived.accountServers;

  inherit (import ../common/settings-options.nix { inherit lib; }) optionsOf schemas;
  file =
    example: description:
    mkOption {
      type = types.nullOr optionTypes.secretPath;
      default = null;
      inherit example description;
    };

  agent =
    { name, ... }:
    {
      options = agentOptions // {
        name = optionTypes.checkedName name;
      };
    };

  agentOptions =
    optionsOf schemas.bridge_agent {
      url = {
        nixType = types.strMatching "(https?://|unix:/).+";
        example = "https://agents.example.org/scout/";
      };
      allowed_senders = {
        keepDefault = true;
        example = [ "@*:example.org" ];
      };
      account.description = ''
        User id of an ordinary Matrix account that the agent uses instead of a ghost. Either every
        agent has one, or none. The bridge then needs no registration and no homeserver of your own.
      '';
      avatar.nixType = types.either types.path types.str;
      budget.example.runs = 100;
      idempotent.keepDefault = true;
      reconcile.keepDefault = true;
      answer_max_bytes.note = "An agent behind a gateway gets 16 MiB.";
      prompt_max_bytes.note = "Unset: a gateway's own limit, such as 7168 for a live session.";
      input_wait_timeout_s.note = "Unset: the value in `settings`, or else a gateway's own limit.";
      task_timeout_s.description = ''
        Timeout of one task. Unset: the value in `settings`. If that is unset too, an agent behind
        a gateway is limited by its own `turn_timeout_s`.
      '';
    }
    // {
      tokenFile = file "/run/secrets/scout-token" ''
        File that holds the agent's bearer token. The bridge gets it as a systemd credential.
      '';
      apiKeyFile = file "/run/secrets/scout-key" "File that holds the agent's API key.";
      oauthClientSecretFile = file "/run/secrets/scout-oauth" ''
        File that holds the OAuth2 client secret.
      '';
      accountPasswordFile = file "/run/secrets/scout-password" ''
        File that holds the password of `account`. The bridge gets it as a systemd credential.
      '';
      accountTokenFile = file "/run/secrets/scout-access-token" ''
        File that holds an access token of `account`, in place of the password.
      '';
    };

  # The defaults of `corral up`. They are weaker than mkDefault, so any value of the host's wins.
  recommend =
    values:
    lib.mkIf config.services.a2a-bridge.recommendedSettings (
      lib.mapAttrs (_: lib.mkOverride 1400) values
    );
  # The limits are defaults inside the type, so a host can change one and keep the others.
  unpromptedBudget = types.submodule {
    options = optionsOf schemas.bridge.unprompted_budget.settings { };
    config = recommend derived.budgets.unprompted_budget;
  };

  settings = types.submodule {
    freeformType = format.type;
    config = recommend {
      order = "conversation";
      merge_messages = true;
      agent_share = 0.75;
      unprompted_budget = { };
    };
    options =
      optionsOf schemas.bridge {
        allowed_rooms = {
          keepDefault = true;
          example = [ "!room:example.org" ];
        };
        allowed_senders.example = [ "@*:example.org" ];
        agent_budget.example.runs = 100;
        sender_budgets.example."@alice:example.org".runs = 500;
        unprompted_budget.nixType = unpromptedBudget;
        database_pooled.keepDefault = true;
        pin_placeholders.keepDefault = true;
        time_zone = {
          example = "Europe/Berlin";
          description = ''
            IANA time zone of budgets and schedules. Unset: `time.timeZone`, or UTC if that is null.
          '';
        };
      }
      // {
        txn_conflict = mkOption {
          type = types.enum schemas.bridge.txn_conflict.choices;
          default = if derived.synapseOnSqlite then "epoch" else "reject";
          defaultText = lib.literalMD ''
            `"epoch"` when this host's Synapse has SQLite, else `"reject"`
          '';
          example = "epoch";
          description = ''
            Handling of a reused transaction id: `reject` it, or start a new `epoch` and deduplicate
            by event id. Set `"epoch"` for a remote Synapse on SQLite, which reuses ids after a
            restart.
          '';
        };
      };
  };
in
{
  options.services.a2a-bridge = {
    enable = mkEnableOption "the bridge from mentions in Matrix rooms to tasks of A2A agents";

    package = mkOption {
      type = types.package;
      default =
        pkgs.a2a-bridge or (pkgs.callPackage ../../services/a2a-bridge/package.nix {
          corral = pkgs.callPackage ../../services/corral/package.nix { };
        });
      defaultText = lib.literalExpression "pkgs.a2a-bridge, from the overlay or built here";
      description = "The package with the program `a2a-bridge`.";
    };

    homeserver = {
      url = mkOption {
        type = types.nullOr (types.strMatching "https?://.+");
        default = if usesLocalSynapse then synapseUrl else null;
        defaultText = lib.literalMD "the client listener of a local Synapse";
        example = "https://matrix.example.org";
        description = ''
          The base address of the homeserver's client API. With accounts on another server it is
          optional, and found through `.well-known`.
        '';
      };
      domain = mkOption {
        type = types.nullOr types.nonEmptyStr;
        default = if usesLocalSynapse then synapse.settings.server_name else null;
        defaultText = lib.literalMD "the `server_name` of a local Synapse";
        example = "example.org";
        description = "Server name of the homeserver, as in user ids. Optional with accounts.";
      };
    };

    agents = mkOption {
      type = types.attrsOf (types.submodule agent);
      default = { };
      example = lib.literalExpression ''
        {
          scout = {
            url = "https://agents.example.org/scout/";
            tokenFile = "/run/secrets/scout-token";
          };
        }
      '';
      description = ''
        Agents available in rooms. The ledger identifies an agent by name, so renaming creates a new
        agent.
      '';
    };

    database = {
      createLocally = mkOption {
        type = types.bool;
        default = true;
        example = false;
        description = ''
          Whether to create the database and role `a2a-bridge` in the local PostgreSQL, version 15
          or later. The bridge uses peer authentication.
        '';
      };
      urlFile = file "/run/secrets/bridge-database" ''
        File with the URL of a remote database, such as
        `postgresql://user:password@host/database?sslmode=verify-full`. Requires `createLocally =
        false`.
      '';
    };

    asTokenFile = file "/run/secrets/bridge-as-token" ''
      File with the token that authenticates the bridge. Unset: generated at first boot.
    '';
    hsTokenFile = file "/run/secrets/bridge-hs-token" ''
      File with the token that authenticates the homeserver. Unset: generated at first boot.
    '';

    encryption = {
      enable = mkEnableOption "agents in end-to-end encrypted rooms";
      keyFile = file "/run/secrets/bridge-encryption-key" ''
        File with at least 32 random characters that encrypt the ghosts' keys in PostgreSQL. All
        workers need the same value, and it must never change. Unset: generated at first boot.
      '';
    };

    registrationFile = mkOption {
      type = types.path;
      readOnly = true;
      default = derived.registrationFile;
      description = ''
        The appservice registration, which contains both tokens. A local Synapse loads it
        automatically. Copy it to a remote homeserver.
      '';
    };

    metrics.rules = optionTypes.ourFile ../../monitoring/bridge.rules.yml ''
      Alert rules on the bridge's metrics, each with a runbook, for
      `services.prometheus.ruleFiles`. The bridge shows them at `/metrics` of its port.
    '';

    recommendedSettings = mkEnableOption ''
      the defaults of `corral up` for `order`, `merge_messages`, `agent_share` and
      `unprompted_budget`. Your own `settings` override them, and `null` removes one'';

    settings = mkOption {
      type = settings;
      default = { };
      example = {
        concurrency = 32;
      };
      description = ''
        Bridge settings, validated at build time. The bridge reference lists the defaults. They are
        stored in the Nix store, so do not put secrets here.
      '';
    };
  };
}
