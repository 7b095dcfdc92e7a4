-- What the lists of issue tasks read. See corral/bridge/ledger/issue_tasks/overview.py.

-- name: open_jobs
-- For each of the tasks $1, the job that its conversation is at. A report of the agent is no work.
SELECT DISTINCT ON (issue) issue, state = 'awaiting_input' AS asks, asks_approval,
       canceled_by IS NOT NULL AS is_stopping, held AS is_held, wait_cause,
       coalesce(retry_at, continue_at) AS retry_at,
       coalesce(retry_history[cardinality(retry_history)] = 'limit', false)
       OR coalesce(resets_at_ms, 0) > 0 AS awaits_limit
  FROM bridge_delegations
 WHERE terminal_at IS NULL AND issue = ANY ($1::text[]) AND NOT is_command
   AND (origin <> 'late' OR state = 'awaiting_input')
 ORDER BY issue, state <> 'awaiting_input', wait_cause IS NOT DISTINCT FROM 'behind_failure', seq;

-- name: costs
SELECT i.task_id, t.cost, t.has_unpriced, t.is_guess
  FROM bridge_issues AS i, bridge_issue_cost(i.ghost, i.task_id, i.job_id) AS t
 WHERE i.task_id = ANY ($1::text[]) AND t.cost IS NOT NULL;
