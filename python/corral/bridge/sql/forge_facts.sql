-- What the forge says about issue tasks. See corral/bridge/issues/forge_watch.py.

-- name: read
-- The facts of the tasks $1. Those that no report has confirmed within $2 are overdue.
WITH turns AS (
    SELECT ghost, pull, bool_or(state = 'awaiting_input') AS asks FROM bridge_delegations AS d
     WHERE terminal_at IS NULL AND origin = 'pull' AND NOT bridge_is_follow_up_stopped(d)
     GROUP BY ghost, pull
)
SELECT task_id, f.is_issue_closed, f.staleness, f.pull_read_at, turns.asks,
       CASE WHEN f.pull_number = i.pull_number THEN f.pull_facts END AS pull_facts,
       f.confirmed_at < statement_timestamp() - $2::interval AS is_overdue,
       CASE WHEN f.pull_facts LIKE '%"is_turn_due":true%'
            THEN bridge_pull_stopped_at(i.ghost, f.pull) IS NOT NULL END AS is_stopped
  FROM bridge_issue_facts AS f JOIN bridge_issues AS i USING (task_id)
  LEFT JOIN turns ON (turns.ghost, turns.pull) = (i.ghost, f.pull)
 WHERE task_id = ANY ($1::text[]);
