-- Cancellations that an ended job still owes its agent, or that are not confirmed yet.
-- The due time is the fence.

-- name: claim
-- $1 the delay that keeps other workers off them, $2 limit, $3 how long one is kept
WITH taken AS MATERIALIZED (
    SELECT job_id FROM bridge_delegations
     WHERE cancel_due_at <= statement_timestamp() AND terminal_at IS NOT NULL
     ORDER BY cancel_due_at LIMIT $2 FOR UPDATE SKIP LOCKED
)
UPDATE bridge_delegations AS d SET cancel_due_at = statement_timestamp() + $1::interval
  FROM taken WHERE d.job_id = taken.job_id
RETURNING d.*, d.terminal_at < statement_timestamp() - $3::interval AS expired,
          extract(epoch FROM statement_timestamp() - d.terminal_at)::float8 AS age_s;

-- name: prepare
UPDATE bridge_delegations SET cancel_sent = true
 WHERE job_id = $1 AND cancel_due_at = $2 RETURNING true;

-- name: settle
-- $3 the delay until the next attempt, or NULL for none; $4 whether any was possibly sent
UPDATE bridge_delegations
   SET cancel_due_at = statement_timestamp() + $3::interval, cancel_sent = $4
 WHERE job_id = $1 AND cancel_due_at = $2;

-- name: count_cost
-- The job's cost has grown by $2. `bridge_count_usage` counts only open jobs.
INSERT INTO bridge_usage AS u
SELECT date_bin('15 minutes', statement_timestamp(), 'epoch'), ghost, bridge_payer(d),
       origin NOT IN ('message', 'issue'), 0, 0, $2::float8
  FROM bridge_delegations AS d WHERE job_id = $1
ON CONFLICT (starts_at, ghost, payer, unprompted) DO UPDATE SET cost = u.cost + excluded.cost;

-- name: confirm
-- Drop the cancellation, and reply to its job's notice with the notice $3 and the text $4.
-- That has the kind of a schedule's notices, which every release can post.
WITH job AS (
    UPDATE bridge_delegations SET cancel_due_at = NULL
     WHERE job_id = $1 AND cancel_due_at = $2 RETURNING *
)
INSERT INTO bridge_room_notices (notice_id, kind, room_id, ghost, sender, reply_to, thread_root, body)
SELECT $3, 'schedule', coalesce(moved_to, room_id), ghost, sender,
       CASE WHEN moved_to IS NULL THEN primary_event_id END,
       CASE WHEN moved_to IS NULL THEN thread_root END, $4
  FROM job
ON CONFLICT DO NOTHING;
