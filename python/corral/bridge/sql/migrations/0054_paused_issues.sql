-- oldest: 1
-- A budget pauses a running issue task. To an older bridge, that is a task that waits for a budget.
ALTER TABLE bridge_issues
    ADD COLUMN own_wait text,
    ADD COLUMN own_wait_until timestamptz,
    ADD COLUMN paused_at timestamptz;

-- `unprompted_budget` stops an agent's own turn unless a person has requested its task.
ALTER TABLE bridge_task_costs ADD COLUMN origin text;

CREATE OR REPLACE FUNCTION bridge_add_task_cost() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    paying_task text := coalesce(NEW.cost_task, bridge_first_job(NEW));
BEGIN
    INSERT INTO bridge_task_costs AS t (ghost, task, cost, issue, origin)
    VALUES (NEW.ghost, paying_task, NEW.cost - OLD.cost, NEW.issue,
            (SELECT origin FROM bridge_delegations WHERE job_id = paying_task))
    ON CONFLICT (ghost, task) DO UPDATE
       SET cost = t.cost + excluded.cost, issue = coalesce(t.issue, excluded.issue),
           origin = coalesce(t.origin, excluded.origin), changed_at = statement_timestamp();
    RETURN NULL;
END $$;

-- What began a task, or NULL if that is unknown. Its background work can outlast its first job's row.
CREATE FUNCTION bridge_task_origin(ghost text, task text) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT coalesce((SELECT d.origin FROM bridge_delegations AS d WHERE d.job_id = $2),
                    (SELECT t.origin FROM bridge_task_costs AS t WHERE t.ghost = $1 AND t.task = $2))
$$;
