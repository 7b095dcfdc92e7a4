-- oldest: 1
-- A waiting automatic retry is a job. It has its request's event id, so a wider index replaces the
-- constraint on that. No release names the constraint.
ALTER TABLE bridge_delegations
    ADD COLUMN only_shows    boolean NOT NULL DEFAULT false,
    ADD COLUMN failed_job    text,
    ADD COLUMN retry_at      timestamptz,
    ADD COLUMN request_seq   bigint,
    ADD COLUMN retry_history text[]  NOT NULL DEFAULT '{}',
    DROP CONSTRAINT bridge_delegations_event_id_ghost_key;
CREATE UNIQUE INDEX bridge_delegations_by_event
    ON bridge_delegations (event_id, ghost, coalesce(failed_job, ''));
CREATE UNIQUE INDEX bridge_delegations_automatic ON bridge_delegations (failed_job)
    WHERE failed_job IS NOT NULL;

DROP TRIGGER bridge_guard_delegation ON bridge_delegations;
CREATE TRIGGER bridge_guard_delegation BEFORE UPDATE ON bridge_delegations FOR EACH ROW
    WHEN (OLD.retry_at IS NULL OR OLD.terminal_at IS NOT NULL)  -- a waiting retry has no place yet
    EXECUTE FUNCTION bridge_guard_delegation();

DROP TRIGGER bridge_count_run ON bridge_delegations;
CREATE TRIGGER bridge_count_run AFTER UPDATE OF reason, continue_at ON bridge_delegations FOR EACH ROW
    WHEN (NEW.continue_at IS NULL
          AND (OLD.continue_at IS NOT NULL OR OLD.reason IS NULL AND NEW.state = 'reply_pending'))
    EXECUTE FUNCTION bridge_count_run();

CREATE OR REPLACE FUNCTION bridge_queues_behind(job bridge_delegations, older bridge_delegations)
RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT NOT older.held AND older.retry_at IS NULL AND job.retry_at IS NULL
       AND job.steering IS DISTINCT FROM 'accepted'
       AND (job.origin <> 'late' OR job.after_job IS NOT DISTINCT FROM older.job_id
            OR (older.origin = 'late' AND older.state <> 'awaiting_input'))
       AND (job.ghost = older.ghost
            OR job.state = 'pending' AND job.wait_cause IS NULL
               AND NOT bridge_is_offline(coalesce(older.moved_to, older.room_id), older.ghost))
$$;

CREATE OR REPLACE FUNCTION bridge_usage_since(since timestamptz)
RETURNS TABLE (ghost text, payer text, unprompted boolean, runs bigint, run_time_s float8, cost float8)
LANGUAGE sql STABLE AS $$
    SELECT ghost, payer, unprompted, runs, run_time_s, cost FROM bridge_usage WHERE starts_at >= since
    UNION ALL
    SELECT ghost, bridge_payer(d), origin <> 'message', (origin <> 'late')::integer::bigint,
           bridge_running_s(d), 0::float8
      FROM bridge_delegations AS d
     WHERE terminal_at IS NULL AND state <> 'reply_pending' AND retry_at IS NULL
$$;

-- When a job's request was made. An automatic retry is younger than that.
CREATE FUNCTION bridge_requested_at(job bridge_delegations) RETURNS timestamptz
LANGUAGE sql STABLE AS $$
    SELECT coalesce((SELECT created_at FROM bridge_delegations WHERE seq = job.request_seq),
                    job.created_at)
$$;

-- The events by which a person can name a job: for an automatic retry, also those of earlier attempts.
CREATE FUNCTION bridge_job_events(job bridge_delegations) RETURNS text[] LANGUAGE sql STABLE AS $$
    SELECT ARRAY(
        SELECT post
          FROM bridge_delegations AS d,
               unnest(ARRAY[d.event_id, d.primary_event_id, d.edit_event_id, d.notice_event_id,
                            d.progress_event_id]) AS post
         WHERE d.ghost = job.ghost AND post <> '' AND d.event_id = ANY (
                   job.event_id || CASE WHEN job.failed_job IS NOT NULL THEN job.retry_events END))
$$;

-- Only an older bridge claims a waiting retry, and would run it at once. It gets a notice to post.
CREATE FUNCTION bridge_refuse_waiting_retry() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.state := 'reply_pending';
    NEW.intended := 'denied';
    NEW.reason := 'task_rejected';
    NEW.result := 'I will not continue your request, because Corral was rolled back. '
                  'To repeat it anyway, reply to its notice with `!retry`.';
    NEW.reply_pending_at := statement_timestamp();
    NEW.is_command := true;
    NEW.retry_at := NULL;
    NEW.wait_cause := NULL;
    NEW.waiting_since := NULL;
    RETURN NEW;
END $$;
CREATE TRIGGER bridge_refuse_waiting_retry BEFORE UPDATE OF lease_owner ON bridge_delegations
    FOR EACH ROW WHEN (OLD.retry_at IS NOT NULL AND NEW.lease_owner IS NOT NULL)
    EXECUTE FUNCTION bridge_refuse_waiting_retry();
