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

-- name: before_guest
-- Those of the tasks $1 whose direct chat has got a guest since. A moved task's summary goes to its first.
WITH guests AS MATERIALIZED (SELECT room_id, ghost, created_at FROM bridge_room_notices WHERE kind = 'guest')
SELECT task_id FROM bridge_issues AS i JOIN guests AS g
    ON (g.room_id, g.ghost) IN ((i.room_id, i.ghost), (coalesce(i.first_room_id, i.room_id), i.moved_from))
 WHERE task_id = ANY ($1::text[]) AND created_at > accepted_at;

-- name: list
-- The tasks in room $1 or of owner $2, for the issues $3. If that is NULL, for each issue that has an
-- open task or pull request, or a task that has ended in the last week.
WITH own AS NOT MATERIALIZED (SELECT * FROM bridge_issues WHERE room_id = $1 OR owner = $2)
SELECT *, continues OR starts > 0 AND obstacle IS NULL AS has_conversation FROM own
 WHERE coalesce(number = ANY ($3::integer[]), (repository, number) IN (
           SELECT repository, number FROM own LEFT JOIN bridge_issue_facts USING (task_id)
            WHERE ended_at IS NULL OR ended_at > statement_timestamp() - interval '7 days'
               OR pull_lifecycle = 'open'))
 ORDER BY seq;

-- name: select
UPDATE bridge_room_notices SET selection = $2 WHERE notice_id = $1;

-- name: link
-- Notice $1 is about task $2. A reply to it continues the conversation $3, unless that is NULL.
UPDATE bridge_room_notices SET issue = $2, context_key = $3 WHERE notice_id = $1;
