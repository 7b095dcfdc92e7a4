-- oldest: 1
-- Usage for daily budgets, and the windows in which a refusal gets only one notice.
ALTER TABLE bridge_delegations
    ADD COLUMN running_since timestamptz,  -- while the agent works, and does not wait for an answer
    ADD COLUMN cost          float8 NOT NULL DEFAULT 0;  -- as the agent reports it

-- A row covers a quarter of an hour, so that a day in any time zone is a whole number of rows.
CREATE TABLE bridge_usage (
    starts_at  timestamptz NOT NULL,
    ghost      text        NOT NULL,
    payer      text        NOT NULL,  -- a user, "webhook:NAME", or empty
    unprompted boolean     NOT NULL,
    runs       bigint      NOT NULL,
    run_time_s float8      NOT NULL,
    cost       float8      NOT NULL,
    PRIMARY KEY (starts_at, ghost, payer, unprompted)
) WITH (fillfactor = 70);

CREATE FUNCTION bridge_payer(job bridge_delegations) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE job.origin WHEN 'webhook' THEN 'webhook:' || job.origin_name ELSE job.sender END
$$;

-- The deadline limits what an outage of the bridge can add.
CREATE FUNCTION bridge_running_s(job bridge_delegations) RETURNS float8 LANGUAGE sql STABLE AS $$
    SELECT greatest(0, extract(epoch FROM least(statement_timestamp(), job.deadline_at)
                                          - job.running_since))::float8
$$;

-- A trigger, so that usage is committed with the transition that causes it.
CREATE FUNCTION bridge_count_usage() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    called  boolean := NEW.attempts > NEW.never_left;
    running boolean := NEW.state = 'awaiting_task' OR (NEW.state = 'a2a_prepared' AND called);
    ran     boolean := called AND NEW.state = 'reply_pending' AND OLD.state <> 'reply_pending';
    spent_s float8  := 0;
BEGIN
    IF running THEN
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
CREATE TRIGGER bridge_count_usage BEFORE UPDATE OF state, never_left, cost ON bridge_delegations
    FOR EACH ROW WHEN (NEW.terminal_at IS NULL) EXECUTE FUNCTION bridge_count_usage();

CREATE TABLE bridge_notice_windows (
    subject bytea       PRIMARY KEY,  -- a digest of the reason, room, agent and sender
    job_id  text        NOT NULL,     -- the job that got the notice
    ends_at timestamptz NOT NULL
);
