-- oldest: 1
-- The model of an issue task, and what it keeps when it moves to its agent's `issue_fallback`.
ALTER TABLE bridge_issues
    ADD COLUMN model       text NOT NULL DEFAULT '',
    ADD COLUMN model_name  text NOT NULL DEFAULT '',
    ADD COLUMN moved_from  text,
    ADD COLUMN move_notice text,
    ADD COLUMN mode_limit  text NOT NULL DEFAULT '',
    ADD COLUMN label       text NOT NULL DEFAULT '';

-- Whether a task has moved here from an agent that still has open tasks of its owner. Tasks move one
-- by one, so their summary waits for those.
CREATE FUNCTION bridge_has_tasks_behind(moved_from text, owner text) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT $1 IS NOT NULL
       AND EXISTS (SELECT FROM bridge_issues AS i WHERE i.ghost = $1 AND i.owner = $2 AND i.state <> 'ended')
$$;
