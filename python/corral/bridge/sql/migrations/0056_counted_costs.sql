-- oldest: 1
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

-- Some of the task's calls count at a price that is not their own.
ALTER TABLE bridge_task_costs ADD COLUMN is_guess boolean NOT NULL DEFAULT false;

DROP FUNCTION bridge_issue_cost;
CREATE FUNCTION bridge_issue_cost(
    ghost text, task_id text, job_id text, OUT cost float8, OUT has_unpriced boolean, OUT is_guess boolean
)
LANGUAGE sql STABLE AS $$
    SELECT sum(t.cost), bool_or(t.has_unpriced), bool_or(t.is_guess) FROM bridge_task_costs AS t
     WHERE t.ghost = $1 AND (t.issue = $2 OR t.task = $3)
$$;
