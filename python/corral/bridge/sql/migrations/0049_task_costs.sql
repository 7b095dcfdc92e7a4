-- oldest: 1
ALTER TABLE bridge_delegations
    ADD COLUMN cost_task   text,
    ADD COLUMN budget_stop text;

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

    PRIMARY KEY (ghost, task)
) WITH (fillfactor = 70);
CREATE INDEX bridge_task_costs_by_age ON bridge_task_costs (changed_at);

-- An older bridge adds to it too, so that nothing is charged again after a rollback and an upgrade.
CREATE FUNCTION bridge_add_task_cost() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO bridge_task_costs AS t (ghost, task, cost)
    VALUES (NEW.ghost, coalesce(NEW.cost_task, bridge_first_job(NEW)), NEW.cost - OLD.cost)
    ON CONFLICT (ghost, task) DO UPDATE
       SET cost = t.cost + excluded.cost, changed_at = statement_timestamp();
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_add_task_cost AFTER UPDATE OF cost ON bridge_delegations FOR EACH ROW
    WHEN (NEW.cost > OLD.cost) EXECUTE FUNCTION bridge_add_task_cost();

INSERT INTO bridge_task_costs (ghost, task, cost)
SELECT ghost, bridge_first_job(d), sum(cost) FROM bridge_delegations AS d WHERE cost > 0 GROUP BY 1, 2;
