-- oldest: 1
ALTER TABLE bridge_delegations
    ADD COLUMN caused_by     text,
    ADD COLUMN holds_queue   boolean NOT NULL DEFAULT false,
    ADD COLUMN queued_behind text,
    ADD COLUMN follows_retry boolean NOT NULL DEFAULT false;
ALTER TABLE bridge_room_notices ADD COLUMN first_job text;
CREATE INDEX bridge_delegations_unsent ON bridge_delegations (queued_behind) WHERE follows_retry;
CREATE INDEX bridge_delegations_unfinished ON bridge_delegations (terminal_at)
    WHERE holds_queue AND reason NOT IN ('answered', 'nothing_to_report');

DROP TRIGGER bridge_guard_delegation ON bridge_delegations;
CREATE TRIGGER bridge_guard_delegation BEFORE UPDATE ON bridge_delegations FOR EACH ROW
    -- A waiting retry or dependent message has no place yet.
    WHEN (OLD.retry_at IS NULL AND OLD.wait_cause IS DISTINCT FROM 'behind_failure' OR OLD.terminal_at IS NOT NULL)
    EXECUTE FUNCTION bridge_guard_delegation();

CREATE OR REPLACE FUNCTION bridge_queues_behind(job bridge_delegations, older bridge_delegations)
RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT NOT older.held AND older.retry_at IS NULL AND job.retry_at IS NULL
       AND older.wait_cause IS DISTINCT FROM 'behind_failure' AND job.wait_cause IS DISTINCT FROM 'behind_failure'
       AND job.steering IS DISTINCT FROM 'accepted'
       AND (job.origin <> 'late' OR job.after_job IS NOT DISTINCT FROM older.job_id
            OR (older.origin = 'late' AND older.state <> 'awaiting_input'))
       AND (job.ghost = older.ghost
            OR job.state = 'pending' AND job.wait_cause IS NULL
               AND NOT bridge_is_offline(coalesce(older.moved_to, older.room_id), older.ghost))
$$;

-- The name of a job's task: the first job of the request that began it. A task is a request with its
-- retries, and the turns that its background work causes.
CREATE FUNCTION bridge_first_job(job bridge_delegations) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(job.caused_by, job.retry_of, job.job_id)
$$;

-- Whether a job is a queued message that may rely on an older one's work.
CREATE FUNCTION bridge_depends_on(job bridge_delegations, older bridge_delegations)
RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN job.state = 'pending' AND job.origin = 'message' AND job.seq > older.seq
       AND NOT (job.only_shows OR older.held) AND job.start_by_ms IS NULL
       AND job.canceled_by IS NULL AND job.wait_cause IS DISTINCT FROM 'behind_failure'
       AND job.job_id IS DISTINCT FROM older.retried_by AND job.ghost = older.ghost
       AND coalesce(job.context_key, job.room_id) IN (bridge_conversation_key(older), older.moved_to);
END $$;

-- However a job ends unfinished, what was queued before its notice leaves the queue: see sql/dependents.sql.
-- What is written with or after a stop is meant to run. A correction in flight is deferred if it is declined.
CREATE FUNCTION bridge_defer_dependents() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    noticed_at timestamptz := (SELECT min(used_at) FROM bridge_links
                                WHERE event_id = coalesce(NEW.edit_event_id, NEW.primary_event_id));
BEGIN
    UPDATE bridge_delegations AS d
       SET queued_behind = NEW.job_id,
           wait_cause = CASE WHEN lease_owner IS NULL THEN 'behind_failure' END,
           waiting_since = CASE WHEN lease_owner IS NULL THEN statement_timestamp() END
     WHERE terminal_at IS NULL AND ghost = NEW.ghost AND bridge_depends_on(d, NEW)
       AND (queued_behind IS NOT NULL
            OR NEW.canceled_by IS NULL AND created_at < coalesce(noticed_at, 'infinity'));
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_defer_dependents AFTER UPDATE OF terminal_at ON bridge_delegations FOR EACH ROW
    WHEN (NEW.holds_queue AND OLD.terminal_at IS NULL AND NEW.retry_at IS NULL
          AND OLD.wait_cause IS DISTINCT FROM 'behind_failure' AND NEW.reason NOT IN ('answered', 'nothing_to_report'))
    EXECUTE FUNCTION bridge_defer_dependents();

DROP TRIGGER bridge_refuse_waiting_retry ON bridge_delegations;
DROP FUNCTION bridge_refuse_waiting_retry;

-- Only an older bridge claims a waiting retry or a dependent message, and would run it at once.
-- It gets a notice to post. As a command, the job cancels no retry.
CREATE FUNCTION bridge_refuse_waiting() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF OLD.retry_at IS NOT NULL THEN
        NEW.intended := 'denied';
        NEW.reason := 'task_rejected';
        NEW.result := 'I will not continue your request, because Corral was rolled back. '
                      'To repeat it anyway, reply to its notice with `!retry`.';
    ELSE
        NEW.intended := 'delivered';
        NEW.reason := 'run_failed';
        NEW.result := 'I did not run this message, because Corral was rolled back '
                      'before the request ahead of it had finished.';
        NEW.nothing_ran := true;
        NEW.retryable := true;
        NEW.only_shows := true;
    END IF;
    NEW.state := 'reply_pending';
    NEW.reply_pending_at := statement_timestamp();
    NEW.is_command := true;
    NEW.retry_at := NULL;
    NEW.wait_cause := NULL;
    NEW.waiting_since := NULL;
    RETURN NEW;
END $$;
CREATE TRIGGER bridge_refuse_waiting BEFORE UPDATE OF lease_owner ON bridge_delegations FOR EACH ROW
    WHEN ((OLD.retry_at IS NOT NULL OR OLD.wait_cause = 'behind_failure') AND NEW.lease_owner IS NOT NULL)
    EXECUTE FUNCTION bridge_refuse_waiting();

-- A failed attempt may have left work. So the stop of a task queues the notice that ends it.
CREATE FUNCTION bridge_queue_stop(job bridge_delegations, cause text) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO bridge_room_notices
           (notice_id, kind, room_id, ghost, sender, thread_root, context_key, first_job)
    VALUES ('stop-' || cause, 'task_stopped', coalesce(job.moved_to, job.room_id), job.ghost,
            job.sender, CASE WHEN job.moved_to IS NULL THEN job.thread_root END,
            split_part(job.context_key, E'\n', 1), bridge_first_job(job))
    ON CONFLICT DO NOTHING;
END $$;

CREATE FUNCTION bridge_stop_task() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM bridge_queue_stop(NEW, NEW.job_id);
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_stop_task AFTER UPDATE OF terminal_at ON bridge_delegations FOR EACH ROW
    WHEN (NEW.canceled_by IS NOT NULL AND OLD.terminal_at IS NULL AND NEW.holds_queue
          AND NEW.reason NOT IN ('answered', 'nothing_to_report'))
    EXECUTE FUNCTION bridge_stop_task();
