-- The jobs that count against `concurrency`. worker/slots.py explains the rule.

-- name: slots
-- A common table expression, for `count` and for sql/waits.sql.
slots AS MATERIALIZED (
    SELECT ghost, wait_cause, CASE
        WHEN lease_expires_at > statement_timestamp() THEN 'leased'
        WHEN wait_cause IN ('offline', 'questions') THEN 'stalled'
        WHEN wait_cause IN ('reconnect', 'delivery', 'inbox', 'agent')
             AND waiting_since < statement_timestamp() - interval '10 seconds' THEN 'stalled'
        WHEN wait_cause = 'restart'
             AND waiting_since < statement_timestamp() - interval '60 seconds' THEN 'stalled'
        ELSE 'queued' END AS kind
      FROM bridge_delegations
     WHERE terminal_at IS NULL
       AND (lease_expires_at > statement_timestamp()
            OR (state = 'awaiting_task' OR state = 'a2a_prepared' AND attempts > never_left)
               AND NOT held AND coalesce(wait_cause, '') NOT IN ('terminal', 'conversation'))
)

-- name: count
SELECT ghost, count(*) FILTER (WHERE kind = 'leased') AS leased,
       count(*) FILTER (WHERE kind = 'queued') AS queued,
       count(*) FILTER (WHERE kind = 'stalled') AS stalled
  FROM slots GROUP BY ghost;

-- name: unsent
-- The jobs of the agents $1 that only a send would advance. A disconnected agent's jobs are left
-- out: each must record the outage, or other agents' jobs in its room could not pass it.
-- A job that has found the agent back lets the disconnected jobs that were due before it go first.
-- Claims take the oldest jobs, so it could otherwise starve the tasks that have the slots.
WITH outages AS MATERIALIZED (
    SELECT ghost, max(greatest(due_at, lease_expires_at)) AS next_attempt_at
      FROM bridge_delegations
     WHERE terminal_at IS NULL AND wait_cause IN ('reconnect', 'offline') GROUP BY ghost
)
SELECT job_id FROM bridge_delegations LEFT JOIN outages USING (ghost)
 WHERE terminal_at IS NULL AND ghost = ANY ($1::text[])
   AND state IN ('pending', 'a2a_prepared') AND attempts = never_left AND task_id IS NULL
   AND canceled_by IS NULL AND steering IS DISTINCT FROM 'sent'
   AND (next_attempt_at IS NULL OR wait_cause = 'workers' AND due_at > next_attempt_at);
