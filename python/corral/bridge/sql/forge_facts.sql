-- What the forge says about issue tasks. See corral/bridge/issues/forge_watch.py.

-- name: read
-- The facts of the tasks $1. Those that no report has confirmed within $2 are overdue. $3 is as
-- $2 of `list_watched`.
WITH turns AS (
    SELECT ghost, pull, bool_or(state = 'awaiting_input') AS asks FROM bridge_delegations AS d
     WHERE terminal_at IS NULL AND origin = 'pull' AND NOT bridge_is_follow_up_stopped(d)
     GROUP BY ghost, pull
)
SELECT task_id, f.is_issue_closed AND i.state = 'ended' AS is_issue_closed, f.staleness, f.pull_read_at, turns.asks,
       CASE WHEN f.pull_number = i.pull_number THEN f.pull_facts END AS pull_facts,
       f.confirmed_at < statement_timestamp() - $2::interval AS is_overdue,
       i.pull_number IS NOT NULL OR i.state = 'ended' AND i.reason <> ALL ($3::text[]) AS is_watched,
       CASE WHEN f.pull_facts LIKE '%"is_turn_due":true%'
            THEN bridge_pull_stopped_at(i.ghost, f.pull) IS NOT NULL END AS is_stopped
  FROM bridge_issue_facts AS f JOIN bridge_issues AS i USING (task_id)
  LEFT JOIN turns ON (turns.ghost, turns.pull) = (i.ghost, f.pull)
 WHERE task_id = ANY ($1::text[]);

-- name: list_watched
-- The tasks of agent $1 whose facts can still change, the newest first. An issue's state matters once
-- its task has ended for none of the reasons $2, and until a pull request for it is merged, or for as
-- long as the task's own is open.
SELECT * FROM (
    SELECT i.task_id, i.seq, i.project, i.repository, i.owner, i.number, i.pull_number, i.ended_at, is_merged,
           i.state = 'ended' AND (i.reason <> ALL ($2::text[]) OR i.pull_number IS NOT NULL)
           AND (f.pull_lifecycle IS NOT DISTINCT FROM 'open'
                OR NOT bool_or(is_merged) OVER (PARTITION BY i.repository, i.number ORDER BY i.seq DESC))
               AS watches_issue
      FROM bridge_issues AS i LEFT JOIN bridge_issue_facts AS f USING (task_id),
           LATERAL (SELECT (f.pull_lifecycle = 'merged' AND f.pull_number = i.pull_number) IS TRUE) AS m (is_merged)
     WHERE i.ghost = $1
) AS tasks
 WHERE NOT is_merged AND (watches_issue OR pull_number IS NOT NULL) ORDER BY seq DESC;

-- name: record
-- A report on the task $1: the key $3, lifecycle $4, facts $5 and age $6 of its pull request $2, whether
-- its issue is closed ($7), and the staleness $8. What the report leaves out, as NULL, stays.
INSERT INTO bridge_issue_facts AS f (task_id, pull_number, pull, pull_lifecycle, pull_facts, pull_read_at,
                                     is_issue_closed, staleness, confirmed_at)
SELECT task_id, CASE WHEN $5::text IS NOT NULL THEN $2::integer END, $3, $4, $5,
       statement_timestamp() - make_interval(secs => $6), coalesce($7::boolean, false), $8, statement_timestamp()
  FROM bridge_issues WHERE task_id = $1 FOR KEY SHARE
ON CONFLICT (task_id) DO UPDATE
   SET pull_number = coalesce(excluded.pull_number, f.pull_number), pull = coalesce($3, f.pull),
       pull_lifecycle = coalesce($4, f.pull_lifecycle), pull_facts = coalesce($5, f.pull_facts),
       pull_read_at = coalesce(excluded.pull_read_at, f.pull_read_at),
       is_issue_closed = coalesce($7, f.is_issue_closed), staleness = $8, confirmed_at = excluded.confirmed_at
 WHERE f.pull_lifecycle IS DISTINCT FROM 'merged' OR f.pull_number <> $2;

-- name: mark_silent
UPDATE bridge_issue_facts SET staleness = $2
 WHERE task_id = ANY ($1::text[]) AND confirmed_at IS NOT NULL AND staleness <> $2;

-- name: find_tasks
-- The latest task of each of agent $1's pull requests $2.
SELECT DISTINCT ON (f.pull) f.pull, i.* FROM bridge_issue_facts AS f JOIN bridge_issues AS i USING (task_id)
 WHERE i.ghost = $1 AND f.pull = ANY ($2::text[]) AND f.pull_number = i.pull_number
 ORDER BY f.pull, i.reason = 'has_pull' IS TRUE, i.seq DESC;
