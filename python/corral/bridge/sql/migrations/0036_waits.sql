-- oldest: 1
-- What a job waits for, and cancellations that outlive their job.
ALTER TABLE bridge_delegations
    ADD COLUMN wait_cause    text,
    ADD COLUMN waiting_since timestamptz,
    ADD COLUMN wait_limit_s  float8,  -- NULL: a number of attempts limits the wait
    ADD COLUMN cancel_due_at timestamptz,  -- the next attempt to cancel the abandoned task
    ADD COLUMN cancel_sent   boolean NOT NULL DEFAULT false;  -- an attempt was possibly sent
CREATE INDEX bridge_delegations_offline ON bridge_delegations (ghost) WHERE wait_cause = 'offline';
CREATE INDEX bridge_delegations_to_cancel ON bridge_delegations (cancel_due_at)
    WHERE cancel_due_at IS NOT NULL;

-- A trigger, so that an older bridge ends the wait too. Preparing a call ends none.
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

-- Whether a job of the room waits for this agent to come back.
CREATE FUNCTION bridge_is_offline(room text, agent text) RETURNS boolean
LANGUAGE plpgsql STABLE COST 1 AS $$
BEGIN
    RETURN EXISTS (SELECT FROM bridge_delegations
                    WHERE wait_cause = 'offline' AND ghost = agent
                      AND coalesce(moved_to, room_id) = room);
END $$;

-- Other agents' jobs pass those of an offline agent, and carry on when it returns.
CREATE OR REPLACE FUNCTION bridge_queues_behind(job bridge_delegations, older bridge_delegations)
RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT NOT older.held
       AND (job.origin <> 'late' OR job.after_job IS NOT DISTINCT FROM older.job_id
            OR (older.origin = 'late' AND older.state <> 'awaiting_input'))
       AND (job.ghost = older.ghost
            OR job.state = 'pending' AND job.wait_cause IS NULL
               AND NOT bridge_is_offline(coalesce(older.moved_to, older.room_id), older.ghost))
$$;

-- A wait is no run time.
CREATE OR REPLACE FUNCTION bridge_count_usage() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    called  boolean := NEW.attempts > NEW.never_left;
    running boolean := NEW.state = 'awaiting_task' OR (NEW.state = 'a2a_prepared' AND called);
    ran     boolean := called AND NEW.state = 'reply_pending' AND OLD.state <> 'reply_pending';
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
                NEW.origin <> 'message', ran::integer, spent_s, NEW.cost - OLD.cost)
        ON CONFLICT (starts_at, ghost, payer, unprompted) DO UPDATE
           SET runs = u.runs + excluded.runs, run_time_s = u.run_time_s + excluded.run_time_s,
               cost = u.cost + excluded.cost;
    END IF;
    RETURN NEW;
END $$;
DROP TRIGGER bridge_count_usage ON bridge_delegations;
CREATE TRIGGER bridge_count_usage
    BEFORE UPDATE OF state, never_left, cost, wait_cause ON bridge_delegations
    FOR EACH ROW WHEN (NEW.terminal_at IS NULL) EXECUTE FUNCTION bridge_count_usage();
