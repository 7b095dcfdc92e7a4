-- The bridge's current schema, by subject. The bridge runs sql/migrations, and never these files.
-- A test checks that both give the same schema, apart from the order of columns.
--
--   1_intake         what the homeserver has delivered
--   2_jobs           jobs, their controls and their workers
--   3_rules          the functions and triggers on jobs
--   4_conversations  contexts, links and room notices
--   5_unprompted     schedules, webhooks and late output
--   6_operations     usage, alerts and restores
--   7_accounts       ordinary accounts and encryption
--   8_pulls          followed pull requests
--   9_issues         issue tasks
--
-- A `ghost` column holds an agent's name. "Content" marks what a person or an agent wrote.
-- sql/history.sql creates the list of applied migrations.

-- The accepted transactions. The digests tell a replay from a conflict.
CREATE TABLE bridge_appservice_transactions (
    id            bigint      GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    txn_id        text        NOT NULL,
    epoch         integer     NOT NULL DEFAULT 0,  -- above 0: the id had been used for other events
    body_digest   bytea       NOT NULL CHECK (octet_length(body_digest) = 32),
    event_ids     text[]      NOT NULL,
    event_digests bytea[]     NOT NULL,
    committed_at  timestamptz NOT NULL DEFAULT statement_timestamp(),
    UNIQUE (txn_id, epoch),
    CHECK (cardinality(event_ids) = cardinality(event_digests))
);
CREATE INDEX bridge_transactions_by_age ON bridge_appservice_transactions (committed_at);

-- One row for each transaction id that came again with other events.
CREATE TABLE bridge_transaction_conflicts (
    txn_id      text        PRIMARY KEY,
    answer      text        NOT NULL CHECK (answer IN ('reject', 'epoch')),
    times       bigint      NOT NULL DEFAULT 1,
    last_digest bytea       NOT NULL CHECK (octet_length(last_digest) = 32),
    first_at    timestamptz NOT NULL DEFAULT statement_timestamp(),
    last_at     timestamptz NOT NULL DEFAULT statement_timestamp()
);

-- One row, which counts admissions. An admission commits only if no other came after its read.
CREATE TABLE bridge_intake (
    one        boolean PRIMARY KEY DEFAULT true CHECK (one),
    admissions bigint  NOT NULL DEFAULT 0
) WITH (fillfactor = 10);

-- A digest of the event and agent of each message that was ever admitted. It outlives the job.
CREATE TABLE bridge_seen (
    mention bytea PRIMARY KEY CHECK (octet_length(mention) = 32)
);

-- The processed events of a bridge without a ledger. They are honoured for a day.
CREATE TABLE bridge_processed_events (
    event_id     text        PRIMARY KEY,
    processed_at timestamptz NOT NULL DEFAULT statement_timestamp()
);

-- One row: the access defaults of the release that created this ledger. They no longer apply, and are
-- cleared once the operator has been told whom that shuts out.
CREATE TABLE bridge_access (
    open_by_default boolean PRIMARY KEY,  -- anyone could use an agent that had no allow list
    admits_bridged  boolean NOT NULL DEFAULT true  -- so could people on bridged networks
);

-- The users that `create-users` has seen. `created`: it made the account.
CREATE TABLE bridge_declared_users (
    user_id text    PRIMARY KEY,
    created boolean NOT NULL
);
