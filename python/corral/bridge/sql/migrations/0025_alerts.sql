-- oldest: 1
-- Why a run failed, held turns, and alerts for the operator.
ALTER TABLE bridge_delegations
    ADD COLUMN cause     text,     -- the server's own words about a failure
    ADD COLUMN retryable boolean,  -- whether `!retry` applies; NULL: its reason decides
    ADD COLUMN held      boolean NOT NULL DEFAULT false;  -- its turn was held for an operator

CREATE OR REPLACE FUNCTION bridge_queues_behind(job bridge_delegations, older bridge_delegations)
RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT NOT older.held
       AND (job.origin <> 'late' OR job.after_job IS NOT DISTINCT FROM older.job_id
            OR (older.origin = 'late' AND older.state <> 'awaiting_input'))
$$;

-- An agent has a row while its latest run is a failure. The row outlives the jobs.
CREATE TABLE bridge_failed_runs (
    ghost    text    PRIMARY KEY,
    failures integer NOT NULL,  -- in a row
    job_id   text    NOT NULL,  -- the latest, with its reason and cause
    reason   text    NOT NULL,
    cause    text
);

CREATE FUNCTION bridge_count_run() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF NEW.reason IN ('answered', 'nothing_to_report') THEN
        DELETE FROM bridge_failed_runs WHERE ghost = NEW.ghost;
    ELSIF NEW.cause IS NOT NULL AND NEW.reason = 'run_failed' OR NEW.reason IN (
        'task_failed', 'agent_refused', 'auth_required', 'agent_unreachable', 'task_unreachable',
        'task_timeout', 'task_lost', 'task_interrupted', 'call_uncertain') THEN
        INSERT INTO bridge_failed_runs AS f
        VALUES (NEW.ghost, 1, NEW.job_id, NEW.reason, coalesce(NEW.cause, NEW.error_code))
        ON CONFLICT (ghost) DO UPDATE
           SET failures = f.failures + 1, job_id = excluded.job_id, reason = excluded.reason,
               cause = excluded.cause;
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_count_run AFTER UPDATE OF reason ON bridge_delegations FOR EACH ROW
    WHEN (OLD.reason IS NULL AND NEW.state = 'reply_pending') EXECUTE FUNCTION bridge_count_run();

ALTER TABLE bridge_webhooks
    ADD COLUMN loss    text,  -- why the latest authenticated request was refused
    ADD COLUMN lost_at timestamptz;

ALTER TABLE bridge_room_notices ADD COLUMN notify boolean NOT NULL DEFAULT false;

-- Faults that another program has found, such as a failed backup.
CREATE TABLE bridge_reported_faults (
    reporter text NOT NULL,
    subject  text NOT NULL,
    text     text NOT NULL,
    hint     text NOT NULL,
    PRIMARY KEY (reporter, subject)
);

-- The fields of `corral.bridge.alerts.rules.Alert`.
CREATE TABLE bridge_alerts (
    subject  text        NOT NULL,
    code     text        NOT NULL,
    text     text        NOT NULL,
    hint     text        NOT NULL,
    first_at timestamptz NOT NULL,
    last_at  timestamptz NOT NULL,
    state    text        NOT NULL,
    relapses integer     NOT NULL,
    PRIMARY KEY (subject, code)
);

-- Where the alerts for an `operator` setting go.
CREATE TABLE bridge_operator_rooms (
    operator   text PRIMARY KEY,
    ghost      text,
    room_id    text,
    problem    text,  -- why the operator would not be notified there
    checked_at timestamptz NOT NULL
);

CREATE TABLE bridge_room_names (
    room_id text        PRIMARY KEY,
    name    text,
    read_at timestamptz NOT NULL DEFAULT statement_timestamp()
);
CREATE INDEX bridge_alert_messages ON bridge_room_notices (created_at) WHERE kind = 'alert';

-- Content: the start of a schedule's text, by which a notice names it. Cleared once that is posted.
ALTER TABLE bridge_delegations ADD COLUMN excerpt text;
CREATE FUNCTION bridge_clear_excerpt() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.excerpt := NULL;
    RETURN NEW;
END $$;
CREATE TRIGGER bridge_clear_excerpt BEFORE UPDATE ON bridge_delegations FOR EACH ROW
    WHEN (NEW.excerpt IS NOT NULL AND NEW.terminal_at IS NOT NULL AND NEW.notice_pending IS NULL)
    EXECUTE FUNCTION bridge_clear_excerpt();
