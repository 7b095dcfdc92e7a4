-- oldest: 1
ALTER TABLE bridge_task_costs ADD COLUMN pull text;
CREATE INDEX bridge_task_costs_by_pull ON bridge_task_costs (pull) WHERE pull IS NOT NULL AND issue IS NULL;

-- What the forge has last said about an issue task's pull request and issue; see
-- corral/bridge/issues/forge_watch.py. It has no text of the forge's but a link and a branch's name.
CREATE TABLE bridge_issue_facts (
    task_id         text PRIMARY KEY REFERENCES bridge_issues ON DELETE CASCADE,
    pull            text,  -- as in bridge_pulls
    pull_number     integer,  -- the facts hold only while this is the task's
    pull_lifecycle  text,  -- a `core.wire.pulls.Lifecycle`; NULL until it is read
    pull_facts      text,  -- a `core.wire.pulls.PullFacts`, as JSON
    pull_read_at    timestamptz,
    is_issue_closed boolean NOT NULL DEFAULT false,
    staleness       text    NOT NULL DEFAULT '',  -- why they may be outdated, as a clause
    confirmed_at    timestamptz  -- at the agent's last report on this task
);
CREATE INDEX bridge_issue_facts_by_pull ON bridge_issue_facts (pull);

-- A pull request's follow-up turns count for its task, also those from before the two were linked.
CREATE FUNCTION bridge_link_pull_costs() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    UPDATE bridge_task_costs AS t SET issue = NEW.task_id FROM bridge_issues AS i
     WHERE i.task_id = NEW.task_id AND t.ghost = i.ghost AND t.pull = NEW.pull AND t.issue IS NULL;
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_link_pull_costs AFTER INSERT OR UPDATE OF pull ON bridge_issue_facts
    FOR EACH ROW WHEN (NEW.pull IS NOT NULL) EXECUTE FUNCTION bridge_link_pull_costs();

CREATE OR REPLACE FUNCTION bridge_add_task_cost() RETURNS trigger LANGUAGE plpgsql AS $$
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

CREATE OR REPLACE FUNCTION bridge_name_issue_pull() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    UPDATE bridge_issues SET pull_number = NEW.number
     WHERE room_id = NEW.room_id AND ghost = NEW.ghost AND job_id = NEW.task AND pull_number IS NULL;
    INSERT INTO bridge_issue_facts AS f (task_id, pull, pull_number)
    SELECT task_id, NEW.pull, NEW.number FROM bridge_issues
     WHERE room_id = NEW.room_id AND ghost = NEW.ghost AND job_id = NEW.task AND pull_number = NEW.number
    ON CONFLICT (task_id) DO UPDATE SET pull = excluded.pull WHERE f.pull IS NULL;
    RETURN NULL;
END $$;

CREATE OR REPLACE FUNCTION bridge_issue_cost(
    ghost text, task_id text, job_id text, OUT cost float8, OUT has_unpriced boolean, OUT is_guess boolean
)
LANGUAGE sql STABLE AS $$
    SELECT sum(t.cost), bool_or(t.has_unpriced), bool_or(t.is_guess) FROM bridge_task_costs AS t
     WHERE t.issue = $2 OR t.ghost = $1 AND t.task = $3
$$;

UPDATE bridge_task_costs AS t SET pull = d.pull FROM bridge_delegations AS d
 WHERE d.job_id = t.task AND d.ghost = t.ghost AND d.pull IS NOT NULL;
INSERT INTO bridge_issue_facts (task_id, pull, pull_number)
SELECT i.task_id, p.pull, p.number FROM bridge_issues AS i
  JOIN bridge_pulls AS p ON (p.ghost, p.task, p.number) = (i.ghost, i.job_id, i.pull_number)
ON CONFLICT DO NOTHING;
