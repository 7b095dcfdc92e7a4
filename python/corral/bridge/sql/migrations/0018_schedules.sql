-- oldest: 1
CREATE TABLE bridge_schedules (
    schedule_id text        PRIMARY KEY,
    source      text        NOT NULL CHECK (source IN ('command', 'agent', 'config')),
    event_id    text,  -- the message that asked for it
    declaration bytea,  -- a digest of the settings that declare it
    room_id     text        NOT NULL,
    ghost       text        NOT NULL,
    owner       text,
    thread_root text,
    context_key text,
    plain       boolean     NOT NULL DEFAULT false,
    quiet       boolean     NOT NULL DEFAULT false,
    rule        text        NOT NULL,  -- "once", "every DURATION" or "cron FIELDS"
    time_zone   text        NOT NULL,
    prompt      text,  -- content: empty once it has ended

    state       text        NOT NULL DEFAULT 'active' CHECK (state IN ('active', 'paused', 'ended')),
    reason      text,  -- why it is not active
    generation  bigint      NOT NULL DEFAULT 1,
    next_at     timestamptz,  -- the first instant that has neither a job nor a skip
    wake_at     timestamptz,  -- `next_at`, or later while the queue is full
    open_job_id text,  -- the run whose outcome is not counted yet
    failures    integer     NOT NULL DEFAULT 0,  -- in a row
    runs        bigint      NOT NULL DEFAULT 0,
    skips       bigint      NOT NULL DEFAULT 0,
    last_run_at timestamptz,
    last_reason text,  -- how the last counted run ended
    created_at  timestamptz NOT NULL DEFAULT statement_timestamp(),
    stopped_at  timestamptz,

    CHECK ((state = 'active') = (wake_at IS NOT NULL) AND (state = 'active') = (stopped_at IS NULL)),
    CHECK ((state = 'ended') = (prompt IS NULL) AND (state = 'ended') = (next_at IS NULL))
);
CREATE INDEX bridge_schedules_due ON bridge_schedules (wake_at) WHERE wake_at IS NOT NULL;
CREATE INDEX bridge_schedules_running ON bridge_schedules (open_job_id) WHERE open_job_id IS NOT NULL;
CREATE INDEX bridge_schedules_by_room ON bridge_schedules (room_id) WHERE state <> 'ended';
CREATE INDEX bridge_schedules_by_owner ON bridge_schedules (owner) WHERE state <> 'ended';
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

ALTER TABLE bridge_room_notices ADD COLUMN body text;  -- content: empty once it is posted
