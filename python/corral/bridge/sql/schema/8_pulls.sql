-- The pull requests that agents follow, and the chat of the request that last pushed each.
CREATE TABLE bridge_pulls (
    ghost       text        NOT NULL,
    pull        text        NOT NULL,  -- the runner's id of it
    number      integer     NOT NULL,
    changed_at  timestamptz NOT NULL DEFAULT statement_timestamp(),  -- at its latest event

    room_id     text        NOT NULL,
    thread_root text,
    plain       boolean     NOT NULL,
    owner       text        NOT NULL,  -- may be empty
    has_person  boolean     NOT NULL,  -- its owner asked for the work, and so may own a turn
    context_id  text        NOT NULL,
    task        text        NOT NULL,  -- that request's first job; empty if it is unknown
    task_seq    bigint,  -- of that job
    stopped_at  timestamptz,  -- of its follow-ups; bridge_stopped_tasks has the stops of its task
    PRIMARY KEY (ghost, pull)
);

-- These outlive their jobs, and may precede the news that the task has pushed.
CREATE TABLE bridge_stopped_tasks (
    ghost      text        NOT NULL,
    task       text        NOT NULL,
    stopped_at timestamptz NOT NULL DEFAULT statement_timestamp(),
    PRIMARY KEY (ghost, task)
);

-- When a pull request's follow-ups were last stopped. NULL if they may run.
CREATE FUNCTION bridge_pull_stopped_at(agent text, pull_id text) RETURNS timestamptz
LANGUAGE sql STABLE AS $$
    SELECT greatest(p.stopped_at, t.stopped_at)
      FROM bridge_pulls AS p LEFT JOIN bridge_stopped_tasks AS t USING (ghost, task)
     WHERE p.ghost = agent AND p.pull = pull_id
$$;

-- Whether a follow-up must not run. A person's `!retry` after the stop may.
CREATE FUNCTION bridge_is_follow_up_stopped(job bridge_delegations) RETURNS boolean
LANGUAGE sql STABLE AS $$
    SELECT stopped_at IS NOT NULL AND (job.retry_of IS NULL OR bridge_requested_at(job) <= stopped_at)
      FROM bridge_pull_stopped_at(job.ghost, job.pull) AS stopped_at
$$;

-- The stop of a follow-up holds for its pull request, and any other, also a reply's, for the job's task.
CREATE FUNCTION bridge_record_stop(job bridge_delegations) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF job.pull IS NULL OR job.origin = 'message' THEN
        INSERT INTO bridge_stopped_tasks (ghost, task) VALUES (job.ghost, bridge_first_job(job))
        ON CONFLICT (ghost, task) DO UPDATE SET stopped_at = excluded.stopped_at;
    ELSE
        UPDATE bridge_pulls SET stopped_at = statement_timestamp()
         WHERE ghost = job.ghost AND pull = job.pull;
    END IF;
END $$;

CREATE FUNCTION bridge_record_cancellation() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM bridge_record_stop(NEW);
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_record_cancellation AFTER UPDATE OF canceled_by ON bridge_delegations
    FOR EACH ROW WHEN (OLD.canceled_by IS NULL AND NEW.canceled_by IS NOT NULL)
    EXECUTE FUNCTION bridge_record_cancellation();

CREATE FUNCTION bridge_clear_pull_notice() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.pull_notice := NULL;
    RETURN NEW;
END $$;
CREATE TRIGGER bridge_clear_pull_notice BEFORE UPDATE OF terminal_at ON bridge_delegations
    FOR EACH ROW WHEN (NEW.terminal_at IS NOT NULL AND NEW.pull_notice IS NOT NULL)
    EXECUTE FUNCTION bridge_clear_pull_notice();

-- Only an older bridge claims a job without counting that. It knows neither the origin `pull` nor
-- whether the chat still has its home. So it finishes a turn that was sent, and drops the rest.
CREATE FUNCTION bridge_retire_follow_up() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.origin := 'late';
    IF OLD.state = 'pending' OR OLD.state = 'a2a_prepared' AND OLD.attempts = OLD.never_left THEN
        NEW.state := 'reply_pending';
        NEW.intended := 'delivered';
        NEW.reason := 'nothing_to_report';
        NEW.error_code := 'rolled_back';
        NEW.result := NULL;
        NEW.reply_pending_at := statement_timestamp();
        NEW.wait_cause := NULL;
        NEW.waiting_since := NULL;
    END IF;
    RETURN NEW;
END $$;
CREATE TRIGGER bridge_retire_follow_up BEFORE UPDATE OF lease_owner ON bridge_delegations
    FOR EACH ROW
    WHEN (NEW.pull_event IS NOT NULL AND NEW.lease_owner IS NOT NULL AND NEW.claims = OLD.claims)
    EXECUTE FUNCTION bridge_retire_follow_up();
