-- The pauses of the issue queue. See corral/bridge/issues/pauses.py.

-- name: list
SELECT * FROM bridge_queue_pauses WHERE ghost = coalesce($1, ghost) ORDER BY ghost, project NULLS LAST;

-- name: list_holders
SELECT * FROM bridge_issues WHERE task_id = ANY ($1::text[]) ORDER BY seq;

-- name: record_work
UPDATE bridge_issues SET worked_at = statement_timestamp(), last_cause = NULL, strikes = 0
 WHERE task_id = $1 AND state = 'running' AND worked_at IS NULL;

-- name: record_setback
-- The scheduler reads it once the job of task $1 has ended.
UPDATE bridge_issues SET setback = $2 WHERE task_id = $1 AND state = 'running';

-- name: record_failure
UPDATE bridge_issues SET last_cause = $2, last_failed_at = statement_timestamp(), strikes = $3
 WHERE task_id = $1;

-- name: is_probing
-- Whether task $1 may only find that a pause goes on.
SELECT EXISTS (SELECT FROM bridge_issues AS i JOIN bridge_queue_pauses AS p USING (ghost)
                WHERE i.task_id = $1 AND i.worked_at IS NULL AND i.project = coalesce(p.project, i.project));

-- name: read_others
-- What the other tasks of project $2, or else of the agent, say about the setback of task $1.
SELECT statement_timestamp() AS now,
       coalesce(bool_or(o.worked_at IS NOT NULL AND o.started_at > i.last_failed_at), false) AS have_worked,
       coalesce(bool_or(o.strikes = 0 AND o.task_id = ANY (p.met_by)), false) AS corroborate
  FROM bridge_issues AS i
  JOIN bridge_issues AS o ON o.ghost = i.ghost AND o.task_id <> i.task_id AND o.project = coalesce($2, o.project)
  LEFT JOIN bridge_queue_pauses AS p ON p.ghost = i.ghost AND p.project IS NOT DISTINCT FROM $2
 WHERE i.task_id = $1;

-- name: store
-- Task $10 has met cause $4. The projects $6 and the numbers $7 name the issues that hold clones.
INSERT INTO bridge_queue_pauses AS p
       (pause_id, ghost, project, cause, detail, holders, resets_at, due_at, met_by, tries)
VALUES ($1, $2, $3, $4, $5,
        ARRAY(SELECT DISTINCT ON (project, number) task_id
                FROM bridge_issues JOIN unnest($6::text[], $7::integer[]) AS held (project, number)
                                   USING (project, number)
               WHERE ghost = $2 AND starts > 0 ORDER BY project, number, obstacle IS NOT NULL, seq DESC),
        $8, $9, ARRAY[$10::text], $11)
ON CONFLICT (ghost, coalesce(project, '')) DO UPDATE
   SET cause = excluded.cause, detail = excluded.detail, holders = excluded.holders,
       resets_at = excluded.resets_at, due_at = excluded.due_at, tries = excluded.tries,
       met_by = array_remove(p.met_by, $10) || excluded.met_by;

-- name: list_ended
SELECT pause_id FROM bridge_queue_pauses AS p WHERE ghost = $1 AND bridge_has_pause_ended(p);

-- name: lift
DELETE FROM bridge_queue_pauses WHERE pause_id = $1;

-- name: mark_waiting
-- Give each waiting task of agent $1 the cause that it would meet first, for those who list tasks.
UPDATE bridge_issues AS i SET wait_cause = bridge_pause_cause(i)
 WHERE ghost = $1 AND state = 'waiting' AND NOT summarised
   AND wait_cause IS DISTINCT FROM 'budget' AND wait_cause IS DISTINCT FROM bridge_pause_cause(i);

-- name: list_waiting
SELECT * FROM bridge_issues AS i
 WHERE ghost = $1 AND project = coalesce($2, project) AND state = 'waiting' AND NOT summarised
   AND NOT bridge_is_blocked(i);

-- name: mark_told
UPDATE bridge_queue_pauses SET told = told || $2::text WHERE pause_id = $1;
