-- Moves of issue tasks to their agent's `issue_fallback`. See corral/bridge/issues/fallback.py.

-- name: list_movable
-- The task of each chat that may move from agent $1 to agent $2 next, or only task $3.
-- Whoever has waited longest for a move comes first.
SELECT * FROM (
    SELECT DISTINCT ON (i.owner, split_part(i.context_key, E'\n', 1), i.project, i.by_label) i.*
      FROM bridge_issues AS i
     WHERE i.ghost = $1 AND i.state = 'waiting' AND NOT i.summarised AND i.task_id = coalesce($3, i.task_id)
       AND i.moved_from IS NULL AND i.own_wait IS NULL
       -- It has not begun, not even through a person's reply.
       AND NOT i.continues AND i.pull_number IS NULL
       AND NOT EXISTS (SELECT FROM bridge_delegations AS d
                        WHERE d.issue = i.task_id AND (d.origin NOT IN ('issue', 'label') OR d.terminal_at IS NULL))
       -- The fallback has no task for the issue, and none of this owner's that has yet to start.
       AND NOT EXISTS (SELECT FROM bridge_issues AS other
                        WHERE $2 IN (other.ghost, other.moved_from) AND other.state <> 'ended'
                          AND ((other.repository, other.number) = (i.repository, i.number)
                               OR (other.moved_from, other.owner, other.state) = ($1, i.owner, 'waiting')))
       -- Only the first agent can tell whether its earlier pull request is open. `!issue` has asked it.
       AND NOT (i.by_label AND EXISTS (SELECT FROM bridge_issues AS earlier
                                        WHERE (earlier.ghost, earlier.repository, earlier.number)
                                              = ($1, i.repository, i.number)
                                          AND earlier.pull_number IS NOT NULL))
     ORDER BY i.owner, split_part(i.context_key, E'\n', 1), i.project, i.by_label, i.seq
) AS movable
 ORDER BY (SELECT max(started_at) FROM bridge_issues AS moved
            WHERE (moved.moved_from, moved.owner) = ($1, movable.owner) AND NOT moved.summarised) NULLS FIRST,
          seq;

-- name: find_interrupted
-- The first job of the oldest task or follow-up turn of agent $1 whose retry waits for the provider.
SELECT retry_of FROM bridge_delegations
 WHERE terminal_at IS NULL AND ghost = $1 AND bridge_is_forge_work(origin)
   AND retry_at > statement_timestamp() AND retry_history[cardinality(retry_history)] IN ('limit', 'outage')
 ORDER BY request_seq LIMIT 1;

-- name: now
SELECT statement_timestamp();

-- name: move
-- Give task $1 to agent $2, which starts it afresh once the notice $3 is posted.
UPDATE bridge_issues
   SET moved_from = ghost, ghost = $2, move_notice = $3,
       first_room_id = nullif(room_id, $4), first_thread_root = CASE WHEN room_id <> $4 THEN thread_root END,
       room_id = $4, thread_root = $5, plain = $6, context_key = $7, context_id = $8,
       project = $9, model = $10, model_name = $11, mode_limit = $12, label = $13,
       job_id = NULL, obstacle = NULL, wait_cause = NULL, due_at = statement_timestamp(),
       setback = NULL, last_cause = NULL, last_failed_at = NULL, strikes = 0
 WHERE task_id = $1 AND state = 'waiting' AND moved_from IS NULL;
