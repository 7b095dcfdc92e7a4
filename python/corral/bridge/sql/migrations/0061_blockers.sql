-- oldest: 1
-- An issue task's wait for its blockers. An older bridge knows of none, and starts the task.
ALTER TABLE bridge_issues
    ADD COLUMN blockers    text[]  NOT NULL DEFAULT '{}',
    ADD COLUMN is_in_cycle boolean NOT NULL DEFAULT false,
    ADD COLUMN blocked_at  timestamptz,
    ADD COLUMN anyway      boolean NOT NULL DEFAULT false;

-- Whether a task waits for another issue to close.
CREATE FUNCTION bridge_is_blocked(task bridge_issues) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT task.state = 'waiting' AND task.own_wait IS NOT DISTINCT FROM 'blocker'
$$;

-- Whether a task has started and worked during this pause, or none is left for it.
CREATE OR REPLACE FUNCTION bridge_has_pause_ended(pause bridge_queue_pauses) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT coalesce(bool_and(state = 'ended' OR bridge_is_blocked(i))
                    OR bool_or(worked_at IS NOT NULL AND started_at > pause.since), true)
      FROM bridge_issues AS i
     WHERE ghost = pause.ghost AND project = coalesce(pause.project, project) AND NOT summarised
$$;
