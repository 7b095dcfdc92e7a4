CREATE TABLE bridge_schedules (
    -- Identity
    schedule_id       text        PRIMARY KEY,
    source            text        NOT NULL CHECK (source IN ('command', 'agent', 'config')),
    event_id          text,  -- the message that asked for it
    edited_ms         bigint,  -- timestamp of that message's latest edit
    declaration       bytea,  -- a digest of the settings that declare it
    owner             text,
    created_at        timestamptz NOT NULL DEFAULT statement_timestamp(),

    -- What its jobs get
    room_id           text        NOT NULL,
    address           text,  -- the room as it is declared
    ghost             text        NOT NULL,
    thread_root       text,
    context_key       text,
    plain             boolean     NOT NULL DEFAULT false,
    quiet             boolean     NOT NULL DEFAULT false,
    prompt            text,  -- content: cleared when the schedule ends
    retry_job         text,  -- the job that `!retry at` repeats
    retry_with        text[],  -- that job's follow-ups
    is_automatic      boolean     NOT NULL DEFAULT false,  -- an automatic retry that release 0.7 has stored

    -- Timing
    rule              text        NOT NULL,  -- "once", "every DURATION" or "cron FIELDS"
    time_zone         text        NOT NULL,
    next_at           timestamptz,  -- the first instant that has neither a job nor a skip
    wake_at           timestamptz,  -- `next_at`, or later while the queue is full

    -- State
    state             text        NOT NULL DEFAULT 'active' CHECK (
        state IN ('active', 'paused', 'ended')),
    reason            text,  -- why it is not active
    paused_by         text,  -- who asked for the latest pause
    stopped_at        timestamptz,
    generation        bigint      NOT NULL DEFAULT 1,

    -- Runs
    open_job_id       text,  -- the run whose outcome is not counted yet
    failures          integer     NOT NULL DEFAULT 0,  -- in a row
    runs              bigint      NOT NULL DEFAULT 0,
    skips             bigint      NOT NULL DEFAULT 0,
    last_run_at       timestamptz,
    last_reason       text,  -- how the last counted run ended

    -- What its owner has been told about waiting runs
    reported_instants bigint      NOT NULL DEFAULT 0,  -- runs + skips at the latest notice
    offline_job       text,  -- the run with which its agent's current outage was reported

    CHECK ((state = 'active') = (wake_at IS NOT NULL) AND (state = 'active') = (stopped_at IS NULL)),
    CHECK ((state = 'ended') = (prompt IS NULL) AND (state = 'ended') = (next_at IS NULL))
);
CREATE INDEX bridge_schedules_due ON bridge_schedules (wake_at) WHERE wake_at IS NOT NULL;
CREATE INDEX bridge_schedules_running ON bridge_schedules (open_job_id) WHERE open_job_id IS NOT NULL;
CREATE INDEX bridge_schedules_by_room ON bridge_schedules (room_id) WHERE state <> 'ended';
CREATE INDEX bridge_schedules_by_owner ON bridge_schedules (owner) WHERE state <> 'ended';
CREATE INDEX bridge_schedules_automatic ON bridge_schedules (retry_job)
    WHERE is_automatic AND state <> 'ended';
CREATE INDEX bridge_schedules_stopped ON bridge_schedules (stopped_at) WHERE stopped_at IS NOT NULL;

-- Consecutive instants that got no job.
CREATE TABLE bridge_schedule_skips (
    schedule_id text        NOT NULL,
    first_at    timestamptz NOT NULL,
    last_at     timestamptz NOT NULL,
    instants    bigint      NOT NULL,
    reason      text        NOT NULL CHECK (reason IN ('missed', 'overlap')),
    recorded_at timestamptz NOT NULL DEFAULT statement_timestamp(),
    PRIMARY KEY (schedule_id, first_at)
);
CREATE INDEX bridge_schedule_skips_by_age ON bridge_schedule_skips (recorded_at);

-- Webhooks are configured in the settings. These tables hold no payload: that is in the job.
CREATE TABLE bridge_webhooks (
    name       text PRIMARY KEY,
    ghost      text,
    address    text,  -- the room as configured
    room_id    text,  -- what that resolved to, so that a homeserver outage refuses no delivery
    refusal    text,  -- why the latest refused request was refused
    refused_at timestamptz,
    loss       text,  -- likewise, of the latest authenticated one
    lost_at    timestamptz
);

CREATE TABLE bridge_webhook_deliveries (
    delivery_id       text        NOT NULL,
    hook              text        NOT NULL,
    event             text        NOT NULL,
    job_id            text,  -- NULL: skipped by the event filter
    received_at       timestamptz NOT NULL DEFAULT statement_timestamp(),

    -- Deduplication
    fingerprint       bytea,  -- of the body, if the id is missing or not signed
    deduplicate_until timestamptz NOT NULL,
    -- Until then, the next redelivery runs: its job was over budget, or the operator allowed it.
    rerun_until       timestamptz,

    PRIMARY KEY (delivery_id, hook)
);
CREATE INDEX bridge_webhook_bodies ON bridge_webhook_deliveries (fingerprint)
    WHERE fingerprint IS NOT NULL;
CREATE INDEX bridge_webhook_deliveries_by_age ON bridge_webhook_deliveries (hook, received_at);

-- How far each agent's late output has been admitted.
CREATE TABLE bridge_late_cursors (
    ghost        text   PRIMARY KEY,
    cursor       bigint NOT NULL,
    -- The last task that got no job, because it had no room or its sender has lost access.
    skipped_task text,
    skipped_why  text,
    skipped_at   timestamptz
);
