-- The functions and triggers on jobs. A trigger also binds an older bridge, after a rollback.

-- Evidence is written once, and what has ended stays ended.
CREATE FUNCTION bridge_guard_delegation() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF OLD.primary_event_id IS NOT NULL AND NEW.primary_event_id IS DISTINCT FROM OLD.primary_event_id
        OR OLD.edit_event_id IS NOT NULL AND NEW.edit_event_id IS DISTINCT FROM OLD.edit_event_id
        OR OLD.notice_event_id IS NOT NULL AND NEW.notice_event_id IS DISTINCT FROM OLD.notice_event_id
        OR OLD.part_event_ids IS DISTINCT FROM NEW.part_event_ids[1:cardinality(OLD.part_event_ids)]
    THEN
        RAISE EXCEPTION 'bridge: an event id of job % is written once', OLD.job_id
            USING ERRCODE = 'integrity_constraint_violation';
    END IF;
    IF OLD.terminal_at IS NOT NULL AND NEW.state IS DISTINCT FROM OLD.state THEN
        RAISE EXCEPTION 'bridge: job % has ended', OLD.job_id
            USING ERRCODE = 'integrity_constraint_violation';
    END IF;
    IF NEW.generation < OLD.generation OR NEW.attempts < OLD.attempts
        OR NEW.never_left < OLD.never_left OR NEW.seq <> OLD.seq
        OR OLD.task_id IS NOT NULL AND NEW.task_id IS DISTINCT FROM OLD.task_id
        OR NEW.event_id <> OLD.event_id OR NEW.ghost <> OLD.ghost OR NEW.sender <> OLD.sender
    THEN
        RAISE EXCEPTION 'bridge: evidence of job % does not go back', OLD.job_id
            USING ERRCODE = 'integrity_constraint_violation';
    END IF;
    RETURN NEW;
END $$;
CREATE TRIGGER bridge_guard_delegation BEFORE UPDATE ON bridge_delegations FOR EACH ROW
    -- A waiting retry or dependent message has no place yet.
    WHEN (OLD.retry_at IS NULL AND OLD.wait_cause IS DISTINCT FROM 'behind_failure' OR OLD.terminal_at IS NOT NULL)
    EXECUTE FUNCTION bridge_guard_delegation();

CREATE FUNCTION bridge_guard_control() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF OLD.event_id IS NOT NULL AND NEW.event_id IS DISTINCT FROM OLD.event_id
        OR NEW.fingerprint <> OLD.fingerprint OR NEW.sender <> OLD.sender
        OR NEW.input_generation <> OLD.input_generation
        OR OLD.terminal_at IS NOT NULL AND NEW.state IS DISTINCT FROM OLD.state
    THEN
        RAISE EXCEPTION 'bridge: evidence of control % is written once', OLD.control_id
            USING ERRCODE = 'integrity_constraint_violation';
    END IF;
    RETURN NEW;
END $$;
CREATE TRIGGER bridge_guard_control BEFORE UPDATE ON bridge_delegation_controls
    FOR EACH ROW EXECUTE FUNCTION bridge_guard_control();

-- Whether a job of the room waits for this agent to come back.
CREATE FUNCTION bridge_is_offline(room text, agent text) RETURNS boolean
LANGUAGE plpgsql STABLE COST 1 AS $$
BEGIN
    RETURN EXISTS (SELECT FROM bridge_delegations
                    WHERE wait_cause = 'offline' AND ghost = agent
                      AND coalesce(moved_to, room_id) = room);
END $$;

-- Whether a job waits for an older one of its room. It does not if the older one is held, or is
-- for another agent that is offline. Late output and the reply to a command that was answered
-- during a turn wait for no turn. A waiting retry and a dependent message are not in the queue.
CREATE FUNCTION bridge_queues_behind(job bridge_delegations, older bridge_delegations)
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

-- The context id in the key of an issue task's or a follow-up's conversation, or else NULL.
CREATE FUNCTION bridge_task_context(context_key text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT nullif(split_part(split_part(context_key, E'\n', 2), ':', 3), '')
$$;

-- What orders an agent's jobs in a room, with order per conversation: a task's context id, the
-- thread in a context key ("ROOM THREAD", and a line more after `!new`), or '' for a room's.
CREATE FUNCTION bridge_context_thread(context_key text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(bridge_task_context(context_key),
                    split_part(split_part(coalesce(context_key, ''), E'\n', 1), ' ', 2))
$$;

-- A new state ends a wait. Preparing a call does not.
CREATE FUNCTION bridge_clear_wait() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.wait_cause := NULL;
    NEW.waiting_since := NULL;
    NEW.wait_limit_s := NULL;
    RETURN NEW;
END $$;
CREATE TRIGGER bridge_clear_wait BEFORE UPDATE OF state ON bridge_delegations FOR EACH ROW
    WHEN (NEW.wait_cause IS NOT NULL AND NEW.state NOT IN (OLD.state, 'a2a_prepared'))
    EXECUTE FUNCTION bridge_clear_wait();

-- Content is cleared as soon as it is not needed.
CREATE FUNCTION bridge_clear_attachments() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.attachments := NULL;
    RETURN NEW;
END $$;
CREATE TRIGGER bridge_clear_attachments BEFORE UPDATE OF terminal_at ON bridge_delegations
    FOR EACH ROW WHEN (NEW.terminal_at IS NOT NULL AND NEW.attachments IS NOT NULL)
    EXECUTE FUNCTION bridge_clear_attachments();
CREATE TRIGGER bridge_clear_attachments BEFORE UPDATE OF terminal_at ON bridge_delegation_controls
    FOR EACH ROW WHEN (NEW.terminal_at IS NOT NULL AND NEW.attachments IS NOT NULL)
    EXECUTE FUNCTION bridge_clear_attachments();

CREATE FUNCTION bridge_clear_step() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.step := NULL;
    RETURN NEW;
END
$$;
CREATE TRIGGER bridge_clear_step BEFORE UPDATE ON bridge_delegations FOR EACH ROW
    WHEN (NEW.step IS NOT NULL AND NEW.state <> 'awaiting_task')
    EXECUTE FUNCTION bridge_clear_step();

CREATE FUNCTION bridge_clear_excerpt() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.excerpt := NULL;
    RETURN NEW;
END $$;
CREATE TRIGGER bridge_clear_excerpt BEFORE UPDATE ON bridge_delegations FOR EACH ROW
    WHEN (NEW.excerpt IS NOT NULL AND NEW.terminal_at IS NOT NULL AND NEW.notice_pending IS NULL)
    EXECUTE FUNCTION bridge_clear_excerpt();

-- An answer that did not reach the agent becomes a denied job, so that its sender gets a notice.
-- One that was possibly sent when its job ended does not.
CREATE FUNCTION bridge_undelivered_answer() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO bridge_delegations
           (job_id, event_id, room_id, ghost, sender, thread_root, a2a_message_id,
            state, reason, notice_pending, terminal_at)
    SELECT NEW.control_id, NEW.source_event, room_id, ghost, NEW.sender,
           coalesce(thread_root, primary_event_id), coalesce(NEW.message_id, NEW.control_id),
           'denied', 'answer_not_delivered', 'answer_not_delivered', statement_timestamp()
      FROM bridge_delegations WHERE job_id = NEW.job_id
    ON CONFLICT DO NOTHING;
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_undelivered_answer AFTER UPDATE ON bridge_delegation_controls
    FOR EACH ROW
    WHEN (NEW.kind = 'continuation' AND OLD.terminal_at IS NULL AND NEW.state IN ('denied', 'dead')
          AND (OLD.state <> 'prepared' OR NEW.error_code IS DISTINCT FROM 'job_ended'))
    EXECUTE FUNCTION bridge_undelivered_answer();

-- Each event that a job posts gets a row in bridge_links. It has a task's key only if the job may
-- have reached the agent, because a pull request's notice has no conversation to continue.
CREATE FUNCTION bridge_link(job bridge_delegations, sent text[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    in_task boolean := bridge_task_context(job.context_key) IS NOT NULL
                       AND (job.task_id IS NOT NULL OR job.attempts > job.never_left);
BEGIN
    INSERT INTO bridge_links AS l (event_id, ghost, asker, room_id, own, context_key, pull, issue)
    SELECT DISTINCT id, job.ghost, job.sender, coalesce(job.moved_to, job.room_id),
           (id = ANY (sent)) IS TRUE,
           CASE WHEN in_task AND id = ANY (sent) THEN job.context_key
                ELSE split_part(job.context_key, E'\n', 1) END,
           CASE WHEN id = ANY (sent) THEN job.pull END, CASE WHEN id = ANY (sent) THEN job.issue END
      FROM unnest(sent || coalesce(job.thread_root, job.event_id)) AS id
     WHERE id IS NOT NULL
    ON CONFLICT (event_id, ghost, asker) DO UPDATE
       SET used_at = excluded.used_at,
           context_key = CASE WHEN in_task AND excluded.own THEN excluded.context_key ELSE l.context_key END;
END $$;

CREATE FUNCTION bridge_link_job() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM bridge_link(
        NEW, NEW.part_event_ids || ARRAY[NEW.primary_event_id, NEW.edit_event_id, NEW.notice_event_id]);
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_link_job
    AFTER UPDATE OF primary_event_id, edit_event_id, part_event_ids, notice_event_id
    ON bridge_delegations FOR EACH ROW
    WHEN (coalesce(NEW.reason, '') NOT IN ('sender_not_allowed', 'room_not_allowed', 'not_a_member'))
    EXECUTE FUNCTION bridge_link_job();

CREATE FUNCTION bridge_link_control() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM bridge_link(d, ARRAY[NEW.event_id]) FROM bridge_delegations AS d
      WHERE d.job_id = NEW.job_id;
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_link_control AFTER UPDATE OF event_id ON bridge_delegation_controls
    FOR EACH ROW WHEN (NEW.event_id IS NOT NULL) EXECUTE FUNCTION bridge_link_control();

CREATE FUNCTION bridge_link_progress() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM bridge_link(NEW, ARRAY[NEW.progress_event_id]);
    RETURN NULL;
END
$$;
CREATE TRIGGER bridge_link_progress AFTER UPDATE OF progress_event_id ON bridge_delegations
    FOR EACH ROW WHEN (NEW.progress_event_id <> '') EXECUTE FUNCTION bridge_link_progress();

-- Usage is committed with the transition that causes it. A wait is no run time.
CREATE FUNCTION bridge_payer(job bridge_delegations) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE job.origin WHEN 'webhook' THEN 'webhook:' || job.origin_name ELSE job.sender END
$$;

-- The deadline limits what an outage of the bridge can add.
CREATE FUNCTION bridge_running_s(job bridge_delegations) RETURNS float8 LANGUAGE sql STABLE AS $$
    SELECT greatest(0, extract(epoch FROM least(statement_timestamp(), job.deadline_at)
                                          - job.running_since))::float8
$$;

CREATE FUNCTION bridge_count_usage() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    called  boolean := NEW.attempts > NEW.never_left;
    running boolean := NEW.state = 'awaiting_task' OR (NEW.state = 'a2a_prepared' AND called);
    -- An issue task that met an obstacle has called no model.
    ran     boolean := called AND NEW.state = 'reply_pending' AND OLD.state <> 'reply_pending'
                       AND starts_with(NEW.error_code, 'issue_') IS NOT TRUE;
    spent_s float8  := 0;
BEGIN
    IF running AND NEW.wait_cause IS NULL THEN
        NEW.running_since := coalesce(OLD.running_since, statement_timestamp());
    ELSE
        NEW.running_since := NULL;
        spent_s := CASE WHEN NEW.state <> 'a2a_prepared' THEN bridge_running_s(OLD) ELSE 0 END;
    END IF;
    IF ran OR spent_s > 0 OR NEW.cost > OLD.cost THEN
        INSERT INTO bridge_usage AS u
        VALUES (date_bin('15 minutes', statement_timestamp(), 'epoch'), NEW.ghost, bridge_payer(NEW),
                NEW.origin NOT IN ('message', 'issue'), ran::integer, spent_s, NEW.cost - OLD.cost)
        ON CONFLICT (starts_at, ghost, payer, unprompted) DO UPDATE
           SET runs = u.runs + excluded.runs, run_time_s = u.run_time_s + excluded.run_time_s,
               cost = u.cost + excluded.cost;
    END IF;
    RETURN NEW;
END $$;
CREATE TRIGGER bridge_count_usage
    BEFORE UPDATE OF state, never_left, cost, wait_cause ON bridge_delegations
    FOR EACH ROW WHEN (NEW.terminal_at IS NULL) EXECUTE FUNCTION bridge_count_usage();

-- Keeps bridge_failed_runs. A failure counts only once no automatic retry is planned for it.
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
CREATE TRIGGER bridge_count_run AFTER UPDATE OF reason, continue_at ON bridge_delegations FOR EACH ROW
    WHEN (NEW.continue_at IS NULL
          AND (OLD.continue_at IS NOT NULL OR OLD.reason IS NULL AND NEW.state = 'reply_pending'))
    EXECUTE FUNCTION bridge_count_run();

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
    IF job.canceled_by IS NULL THEN  -- of a timed retry; a cancellation is recorded already
        PERFORM bridge_record_stop(job);
    END IF;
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
