-- oldest: 1
-- A shared fault pauses the waiting issue tasks of an agent or a project. An older bridge starts them.
CREATE TABLE bridge_queue_pauses (
    pause_id  text        PRIMARY KEY,
    ghost     text        NOT NULL,
    project   text,
    cause     text        NOT NULL,
    detail    text        NOT NULL,
    holders   text[]      NOT NULL,
    since     timestamptz NOT NULL DEFAULT statement_timestamp(),
    resets_at timestamptz,
    due_at    timestamptz NOT NULL,
    met_by    text[]      NOT NULL,
    tries     integer     NOT NULL,
    told      text[]      NOT NULL DEFAULT '{}'
);
CREATE UNIQUE INDEX bridge_queue_pauses_scope ON bridge_queue_pauses (ghost, coalesce(project, ''));

ALTER TABLE bridge_issues
    ADD COLUMN worked_at timestamptz,
    ADD COLUMN setback text,
    ADD COLUMN last_cause text,
    ADD COLUMN last_failed_at timestamptz,
    ADD COLUMN strikes integer NOT NULL DEFAULT 0;

-- The cause of the pause that a start of this task would meet first, or NULL.
CREATE FUNCTION bridge_pause_cause(task bridge_issues) RETURNS text LANGUAGE sql STABLE AS $$
    SELECT cause FROM bridge_queue_pauses
     WHERE ghost = task.ghost AND task.project = coalesce(project, task.project)
     ORDER BY project NULLS LAST LIMIT 1
$$;

-- Whether a pause keeps this task from starting: it is not due, or a start has yet to show work.
CREATE FUNCTION bridge_is_held_by_pause(task bridge_issues) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT EXISTS (
        SELECT FROM bridge_queue_pauses AS p
         WHERE p.ghost = task.ghost AND task.project = coalesce(p.project, task.project)
           AND (p.due_at > statement_timestamp()
                OR EXISTS (SELECT FROM bridge_issues AS i
                            WHERE i.ghost = p.ghost AND i.project = coalesce(p.project, i.project)
                              AND i.state = 'running' AND NOT i.summarised AND i.worked_at IS NULL)))
$$;

-- Whether a task has started and worked during this pause, or none is left for it.
CREATE FUNCTION bridge_has_pause_ended(pause bridge_queue_pauses) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT coalesce(bool_and(state = 'ended') OR bool_or(worked_at IS NOT NULL AND started_at > pause.since), true)
      FROM bridge_issues
     WHERE ghost = pause.ghost AND project = coalesce(pause.project, project) AND NOT summarised
$$;
