-- Cancellations that an ended job still owes its agent. The due time is the fence.

-- name: claim
-- $1 the delay that keeps other workers off them, $2 limit, $3 how long one is kept
WITH taken AS MATERIALIZED (
    SELECT job_id FROM bridge_delegations
     WHERE cancel_due_at <= statement_timestamp() AND terminal_at IS NOT NULL
     ORDER BY cancel_due_at LIMIT $2 FOR UPDATE SKIP LOCKED
)
UPDATE bridge_delegations AS d SET cancel_due_at = statement_timestamp() + $1::interval
  FROM taken WHERE d.job_id = taken.job_id
RETURNING d.*, d.terminal_at < statement_timestamp() - $3::interval AS expired;

-- name: prepare
UPDATE bridge_delegations SET cancel_sent = true
 WHERE job_id = $1 AND cancel_due_at = $2 RETURNING true;

-- name: settle
-- $3 the delay until the next attempt, or NULL for none; $4 whether any was possibly sent
UPDATE bridge_delegations
   SET cancel_due_at = statement_timestamp() + $3::interval, cancel_sent = $4
 WHERE job_id = $1 AND cancel_due_at = $2;
