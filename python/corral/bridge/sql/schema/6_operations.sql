-- Usage for the daily budgets. A row covers a quarter of an hour, so that a day in any time zone
-- is a whole number of rows.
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

-- Usage since an instant, not summed. An open job counts as a run already, unless it is late output
-- or a waiting retry.
CREATE FUNCTION bridge_usage_since(since timestamptz)
RETURNS TABLE (ghost text, payer text, unprompted boolean, runs bigint, run_time_s float8, cost float8)
LANGUAGE sql STABLE AS $$
    SELECT ghost, payer, unprompted, runs, run_time_s, cost FROM bridge_usage WHERE starts_at >= since
    UNION ALL
    SELECT ghost, bridge_payer(d), origin NOT IN ('message', 'issue'), (origin <> 'late')::integer::bigint,
           bridge_running_s(d), 0::float8
      FROM bridge_delegations AS d
     WHERE terminal_at IS NULL AND state <> 'reply_pending' AND retry_at IS NULL
$$;

-- An agent has a row while its latest run is a failure. The row outlives the jobs.
CREATE TABLE bridge_failed_runs (
    ghost    text    PRIMARY KEY,
    failures integer NOT NULL,  -- in a row
    job_id   text    NOT NULL,  -- the latest, with its reason and cause
    reason   text    NOT NULL,
    cause    text
);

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

-- One row: the latest check for faults. A long gap before the next check was an outage.
CREATE TABLE bridge_last_check (
    only_row   boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    watcher    text,         -- the process that made it
    checked_at timestamptz,  -- NULL after an orderly stop
    -- The latest outage, for the doctor.
    down_at    timestamptz,
    up_at      timestamptz,
    restarted  boolean       -- another process made the check after it
);

-- Where the ledger is stored. Restoring a dump changes it; a restart or a failover does not.
CREATE FUNCTION bridge_storage_id() RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    cluster_id bigint;
BEGIN
    IF has_function_privilege('pg_control_system()', 'EXECUTE') THEN
        SELECT system_identifier INTO cluster_id FROM pg_control_system();
    END IF;
    RETURN (SELECT concat_ws('/', cluster_id, oid, 'bridge_delegations'::regclass::oid)
              FROM pg_database WHERE datname = current_database());
END $$;

-- One row: that id as it was last seen.
CREATE TABLE bridge_storage (
    only_row    boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    storage_id  text NOT NULL,
    restored_at timestamptz  -- the ledger cannot prove that earlier work did not run
);

-- What each task has cost, with its retries and the turns that it has caused. A row outlives its jobs,
-- because an agent repeats its totals, and only an increase is charged.
CREATE TABLE bridge_task_costs (
    ghost        text        NOT NULL,
    task         text        NOT NULL,
    cost         float8      NOT NULL DEFAULT 0,
    has_unpriced boolean     NOT NULL DEFAULT false,  -- it leaves out calls whose price is unknown
    changed_at   timestamptz NOT NULL DEFAULT statement_timestamp(),

    -- The latest cost outside a turn, and where a used-up budget stops that work
    background_at timestamptz,  -- NULL once that stop is queued
    room_id       text,
    sender        text,
    thread_root   text,
    context_key   text,

    issue text,  -- in bridge_issues; a person's reply to that task has a row of its own
    origin text,  -- of its first job
    is_guess boolean NOT NULL DEFAULT false,  -- some calls count at a price that is not their own
    pull text,  -- in bridge_pulls, if the task follows that up

    PRIMARY KEY (ghost, task)
) WITH (fillfactor = 70);
CREATE INDEX bridge_task_costs_by_issue ON bridge_task_costs (issue) WHERE issue IS NOT NULL;
CREATE INDEX bridge_task_costs_by_pull ON bridge_task_costs (pull) WHERE pull IS NOT NULL AND issue IS NULL;
CREATE INDEX bridge_task_costs_by_age ON bridge_task_costs (changed_at);

-- The totals that a task has reached in each quarter of an hour, if the proxy has counted its calls.
-- They are totals, so recording one again changes nothing.
CREATE TABLE bridge_counted_costs (
    ghost       text        NOT NULL,
    task        text        NOT NULL,
    starts_at   timestamptz NOT NULL,
    payer       text        NOT NULL,
    unprompted  boolean     NOT NULL,
    billed_cost float8      NOT NULL,  -- the part that counts against `daily_cost_max`
    is_guess    boolean     NOT NULL,  -- some calls count at a price that is not their own

    PRIMARY KEY (ghost, task, starts_at, payer, unprompted)
) WITH (fillfactor = 70);
CREATE INDEX bridge_counted_costs_by_age ON bridge_counted_costs (starts_at);

-- An older bridge adds to it too, so that nothing is charged again after a rollback and an upgrade.
CREATE FUNCTION bridge_add_task_cost() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    paying_task text := coalesce(NEW.cost_task, bridge_first_job(NEW));
BEGIN
    INSERT INTO bridge_task_costs AS t (ghost, task, cost, pull, issue, origin)
    VALUES (NEW.ghost, paying_task, NEW.cost - OLD.cost, NEW.pull,
            coalesce(NEW.issue, (SELECT task_id FROM bridge_issue_facts AS f JOIN bridge_issues AS i USING (task_id)
                                  WHERE f.pull = NEW.pull AND i.ghost = NEW.ghost ORDER BY i.seq DESC LIMIT 1)),
            (SELECT origin FROM bridge_delegations WHERE job_id = paying_task))
    ON CONFLICT (ghost, task) DO UPDATE
       SET cost = t.cost + excluded.cost, issue = coalesce(t.issue, excluded.issue),
           pull = coalesce(t.pull, excluded.pull),
           origin = coalesce(t.origin, excluded.origin), changed_at = statement_timestamp();
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_add_task_cost AFTER UPDATE OF cost ON bridge_delegations FOR EACH ROW
    WHEN (NEW.cost > OLD.cost) EXECUTE FUNCTION bridge_add_task_cost();

-- What began a task, or NULL if that is unknown. Its background work can outlast its first job's row.
CREATE FUNCTION bridge_task_origin(ghost text, task text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT coalesce((SELECT d.origin FROM bridge_delegations AS d WHERE d.job_id = $2),
                    (SELECT t.origin FROM bridge_task_costs AS t WHERE t.ghost = $1 AND t.task = $2))
$$;

-- Each pull request of an issue task, for the metrics. It outlives its tasks, so that no counter falls.
CREATE TABLE bridge_counted_pulls (
    repository text    NOT NULL,
    number     integer NOT NULL,
    ghost      text    NOT NULL,
    model      text    NOT NULL,  -- of its first task; may be empty
    was_merged boolean NOT NULL,
    was_closed boolean NOT NULL,  -- without a merge, even if it was reopened since
    cost       float8  NOT NULL,
    PRIMARY KEY (repository, number)
);
