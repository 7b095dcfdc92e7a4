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

  inherit (import ../common/settings-options.nix { inherit lib; }) setting count time;
  list = setting (types.listOf types.str);
  flag =
    description:
    mkOption {
      type = types.bool;
      default = false;
      example = true;
      inherit description;
    };
  file =
    example: description:
    mkOption {
      type = types.nullOr optionTypes.secretPath;
      default = null;
      inherit example description;
    };

  limits = types.submodule {
    options = {
      runs = setting types.ints.unsigned 100 "Jobs that reach the agent. Unset: no limit.";
      run_time_s = time 7200 "Time that the agent works. Unset: no limit.";
      cost = time 10 "Cost that the agent reports, in its currency. Unset: no limit.";
    };
  };
  budget =
    description:
    setting limits { runs = 100; } "${description} It has `runs`, `run_time_s` and `cost`."
    // {
      visible = "shallow";
    };

  agent =
    { name, ... }:
    {
      options = agentOptions // {
        name = optionTypes.checkedName name;
      };
    };

  agentOptions = {
    url = mkOption {
      type = types.strMatching "(https?://|unix:/).+";
      example = "https://agents.example.org/scout/";
      description = ''
        URL of the agent card if it ends in `.json`, otherwise the agent's base URL: `http://…`,
        `https://…` or `unix:/socket:/path`.
      '';
    };
    localpart = setting types.str "scout" ''
      Localpart of the agent's ghost user. Unset: the agent's name.
    '';
    display_name = setting types.str "Scout" "Display name of the ghost.";
    protocol = setting (types.enum [
      "1.0"
      "0.3"
    ]) "1.0" "A2A protocol version. Unset: taken from the agent card.";
    endpoint = setting types.str "https://agents.example.org/scout/a2a" ''
      Overrides the endpoint URL in the agent card.
    '';
    tokenFile = file "/run/secrets/scout-token" ''
      File that holds the agent's bearer token. The bridge gets it as a systemd credential.
    '';
    apiKeyFile = file "/run/secrets/scout-key" "File that holds the agent's API key.";
    api_key_header = setting types.str "X-API-Key" ''
      Header that carries the API key. Unset: taken from the agent card.
    '';
    oauth_client_id = setting types.str "corral" "Client id for OAuth2 client credentials.";
    oauthClientSecretFile = file "/run/secrets/scout-oauth" ''
      File that holds the OAuth2 client secret.
    '';
    oauth_token_url = setting types.str "https://login.example.org/token" ''
      OAuth2 token endpoint. Unset: taken from the agent card.
    '';
    oauth_scopes = setting (types.listOf types.str) [ "ask" ] ''
      OAuth2 scopes. Unset: those that the agent card requires.
    '';
    text_pieces = setting (types.enum [
      "auto"
      "join"
      "separate"
      "last"
    ]) "join" "How several artifacts or messages become one reply. Unset: auto.";
    allowed_senders = mkOption {
      type = types.listOf types.str;
      default = [ ];
      example = [ "@*:example.org" ];
      description = ''
        Users who may address this agent, among `settings.allowed_senders`. `*` is a wildcard.
        Empty: no further restriction.
      '';
    };
    allowed_inviters = list [ "@admin:example.org" ] "Users who may invite this agent.";
    allowed_rooms = list [ "!room:example.org" ] "Rooms in which this agent works.";
    avatar = setting (types.either types.path types.str) "mxc://example.org/scout" ''
      Avatar of the ghost: an image file or an `mxc://` URI.
    '';
    description = setting types.str "Looks things up." "Description shown by `!agents`.";
    context = setting (types.enum [
      "room"
      "thread"
    ]) "thread" "Scope of one conversation. Unset: the room.";
    history_messages = setting (types.ints.between 0 100) 30 ''
      Recent messages to add to each prompt, of those that the asker may read. Unset: none.
    '';
    prompt_max_bytes = count 7168 ''
      Largest prompt that the agent accepts. Quotes, history and merged messages are cut to fit.
      Unset: 7168 for a live session behind the local gateway.
    '';
    budget = budget "Replaces `settings.agent_budget` for this agent.";
    unprompted_budget = budget "Replaces `settings.unprompted_budget` for this agent.";
    subscribe = setting types.bool false "Whether to subscribe to tasks. Unset: only with A2A 1.0.";
    answer_max_bytes = count 16777216 "Maximum size of one response from this agent.";
    reconcile = flag "After a lost call, look for the task in the agent's list.";
    idempotent = flag ''
      Retry a message whose outcome is unknown, if the agent card declares idempotency.
    '';
    request_timeout_s = time 30 "Timeout of one HTTP request. Unset: the value in `settings`.";
    task_timeout_s = time 3600 ''
      Timeout of one task. Unset: the value in `settings`. If that is unset too, an agent behind the
      local gateway gets its turn timeout plus 60 s, and at least 600 s.
    '';
  };

  settings = types.submodule {
    freeformType = format.type;
    options = {
      appservice_id = setting types.str "corral-bridge" "Appservice id in the registration.";
      sender_localpart = setting types.str "a2a-bridge" "Localpart of the bridge's own user.";
      listen_host = setting types.str "192.0.2.7" ''
        Listen address for the homeserver's requests. Unset: loopback.
      '';
      listen_port = setting types.port 29331 "Listen port.";
      url = setting types.str "http://bridge.internal:29331" ''
        URL of the bridge in the registration. Unset: derived from the listen address.
      '';
      database_pooled = flag "Whether a transaction pooler is in front of the database.";
      takes_transactions = setting types.bool false ''
        Whether this process may accept homeserver transactions. Disable it on extra workers that
        the homeserver cannot reach. Unset: true.
      '';
      txn_conflict = mkOption {
        type = types.enum [
          "reject"
          "epoch"
        ];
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
      concurrency = count 32 "Maximum concurrent jobs.";
      order = setting (types.enum [
        "room"
        "conversation"
      ]) "conversation" "Run requests one at a time per room, or per agent and thread.";
      plain_direct_chats = setting types.bool false ''
        Whether to answer in direct chats without quotes and placeholders. Unset: true.
      '';
      room_queue_capacity = count 64 "Maximum open jobs per room.";
      global_queue_capacity = count 512 "Maximum open jobs in total.";
      agent_share = setting types.number 0.75 ''
        With several agents, the share of `concurrency` and `global_queue_capacity` that one may
        take. Unset: 1.
      '';
      control_capacity_per_job = count 32 ''
        Maximum questions, answers and other controls per job.
      '';
      max_task_progress_posts = setting types.ints.unsigned 5 ''
        Maximum progress posts per job.
      '';
      claim_interval_s = time 1 "Poll interval for jobs. New jobs start immediately.";
      lease_s = time 30 "Duration of a worker's lease on a job.";
      retry_initial_s = time 1 "Initial retry backoff.";
      retry_max_s = time 60 "Maximum retry backoff.";
      attempts_max = count 8 "Maximum consecutive failed attempts.";
      request_timeout_s = time 30 "Timeout of one HTTP request.";
      task_timeout_s = time 3600 ''
        Timeout of a task from its first request, excluding time spent waiting for input.
      '';
      input_wait_timeout_s = time 3600 "Timeout for answering an agent's question.";
      reconcile_timeout_s = time 120 "Timeout for recovering a call with unknown outcome.";
      placeholder_after_s = time 5 "A task that takes longer gets a placeholder.";
      shutdown_timeout_s = time 20 "Grace period for running jobs at shutdown.";
      tombstone_retention_h = time 72 ''
        How long delivered and denied jobs are kept, without content.
      '';
      transaction_max_bytes = count 33554432 "Maximum size of a homeserver transaction.";
      catch_up_interval_s = time 60 ''
        Interval between searches for events that the homeserver did not deliver. 0: never.
      '';
      catch_up_age_max_s = time 3600 "Maximum age of events found by catch-up.";
      pin_placeholders = flag "Whether to pin the placeholders of running jobs.";
      cancel_power_level = setting types.int 50 ''
        Power level required to cancel another user's job. Unset: only the asker can cancel.
      '';
      sender_rate_per_min = time 12 "Rate limit per sender. 0: no limit.";
      sender_burst = count 6 "Burst size of the corresponding rate limit.";
      room_rate_per_min = time 60 "Rate limit per room. 0: no limit.";
      room_burst = count 20 "Burst size of the corresponding rate limit.";
      loop_turns_max = setting types.ints.unsigned 10 ''
        Quick replies to an agent, in a row, after which it stops answering their sender. 0: never.
      '';
      loop_gap_s = time 60 "A reply to an agent within this time counts as quick.";
      time_zone = setting types.str "Europe/Berlin" ''
        IANA time zone of budgets and schedules. Unset: UTC.
      '';
      schedules_per_user_max = setting types.ints.unsigned 5 ''
        Schedules that one user may make in rooms. 0: none.
      '';
      schedule_interval_min_s = time 900 "Shortest time between runs of a schedule made in a room.";
      schedule_catch_up_s = time 21600 "A run that cannot start within this time is skipped.";
      schedule_failures_max = count 3 "Consecutive failed runs that pause a schedule.";
      agent_budget = budget "Daily budget of each agent.";
      unprompted_budget = budget "Daily budget of each agent for schedules and webhooks.";
      sender_budget = budget "Daily budget of each user and each webhook.";
      sender_budgets =
        setting (types.attrsOf limits) { "@alice:example.org".runs = 500; } ''
          Replaces `sender_budget` for a user id, or for `webhook:NAME`.
        ''
        // {
          visible = "shallow";
        };
      webhook_host = setting types.str "192.0.2.7" "Listen address for webhooks. Unset: loopback.";
      webhook_port = setting types.port 29332 "Listen port for webhooks.";
      allowed_senders = list [ "@*:example.org" ] ''
        Users who may address agents. `*` is a wildcard, and an empty list allows everyone. Unset:
        users of this homeserver, or everyone if the ledger predates this default.
      '';
      allowed_rooms = mkOption {
        type = types.listOf types.str;
        default = [ ];
        example = [ "!room:example.org" ];
        description = "Rooms in which agents work. Empty: all rooms.";
      };
      allowed_inviters = list [ "@*:example.org" ] ''
        Users who may invite agents, with the same rules as `allowed_senders`.
      '';
      exclude_bridged_users = setting types.bool true ''
        Whether people on bridged networks need their own entry in `allowed_senders`. Unset: true,
        unless release 0.1 or 0.2 created the ledger.
      '';
      bridged_users = list [ "@signal_*" ] ''
        Local users who stand for people on bridged networks. Unset: those of well-known bridges.
      '';
      message_age_max_s = time 3600 "Older messages get a notice and are not run. 0: no limit.";
      attachment_max_bytes = setting types.ints.unsigned 1048576 "Maximum size of an attachment.";
      attachment_types = list [ "image/*" ] "Media types of accepted attachments.";
      merge_messages = setting types.bool true ''
        Whether one sender's consecutive waiting messages become one turn. Unset: false.
      '';
      welcome = setting types.bool false "Whether a ghost posts a welcome when it joins.";
      poll_attempts_max = count 40 "Consecutive failed polls after which a job is dead.";
      partial_output_interval_s = time 5 "Interval between partial output edits. 0: no edits.";
      encryption_key_wait_s = time 60 "Time that an encrypted event waits for its room key.";
      encryption_device_wait_s = time 60 "Time that a reply waits for a device of its asker.";
      encryption_cross_signed_only = setting types.bool true ''
        Whether, in encrypted rooms, agents talk only to devices that their owner has verified.
      '';
      encryption_queue_capacity = count 20000 "Maximum encrypted events awaiting decryption.";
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
        default = if synapse.enable then synapseUrl else null;
        defaultText = lib.literalMD "the client listener of a local Synapse";
        example = "https://matrix.example.org";
        description = "The base address of the homeserver's client API.";
      };
      domain = mkOption {
        type = types.nullOr types.nonEmptyStr;
        default = if synapse.enable then synapse.settings.server_name else null;
        defaultText = lib.literalMD "the `server_name` of a local Synapse";
        example = "example.org";
        description = "Server name of the homeserver, as in user ids.";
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
