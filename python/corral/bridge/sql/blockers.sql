-- What else holds an issue task back: its blockers, and other agents' tasks for its issue.
-- See corral/bridge/ledger/issue_tasks/blockers.py.

-- name: record
-- The forge says that the issues $2 block task $1, which is in state $5. The next look is after $4.
UPDATE bridge_issues
   SET own_wait = 'blocker', blockers = $2, is_in_cycle = $3, blocked_at = statement_timestamp(),
       due_at = statement_timestamp() + $4::interval
 WHERE task_id = $1 AND state = $5 AND NOT anyway
RETURNING *;

-- name: release
-- Task $1 waits for its turn, for up to a week from now.
UPDATE bridge_issues AS i
   SET own_wait = NULL, blockers = '{}', is_in_cycle = false, blocked_at = statement_timestamp(),
       due_at = statement_timestamp()
 WHERE task_id = $1 AND bridge_is_blocked(i);

-- name: override
UPDATE bridge_issues SET anyway = true, instructions = $2 WHERE task_id = $1;

-- name: claim_due
-- The blocked tasks whose look is due, and those that can share its query. A failed look is repeated after $1.
UPDATE bridge_issues AS i SET due_at = statement_timestamp() + $1::interval
 WHERE NOT summarised AND state = 'waiting' AND bridge_is_blocked(i)
   AND due_at <= statement_timestamp() + $1::interval / 2
   AND (ghost, project) IN (SELECT ghost, project FROM bridge_issues AS due
                             WHERE NOT summarised AND state = 'waiting' AND bridge_is_blocked(due)
                               AND due_at <= statement_timestamp())
RETURNING *;

-- name: count_blocked
SELECT count(*) FROM bridge_issues AS i WHERE ghost = $1 AND NOT summarised AND bridge_is_blocked(i);

-- name: list_other_pulls
-- The latest pull requests of tasks that other agents than $1 have done for the issues $3 of repository $2.
SELECT number, (array_agg(pull_number ORDER BY seq DESC))[:4] AS pulls FROM bridge_issues
 WHERE ghost <> $1 AND repository = $2 AND number = ANY ($3::integer[]) AND pull_number IS NOT NULL
 GROUP BY number;

-- name: has_rival
-- Whether another agent has begun the issue of task $1, or was told to do it all the same.
SELECT EXISTS (SELECT FROM bridge_issues AS i JOIN bridge_issues AS other USING (repository, number)
                WHERE i.task_id = $1 AND other.task_id <> i.task_id AND other.state <> 'ended'
                  AND (other.state = 'running' OR other.continues OR other.anyway));
