-- Hand a pending job to the running job `steers`. Its `steering` is:
--   wanted     not sent, and still queued
--   sent       possibly sent. It counts as claimed, so nothing merges, edits or withdraws it.
--   declined   certainly not received, and queued again
--   accepted   the agent has confirmed it; ended, unless its reply is still to be posted
--   unknown    ended: the outcome is unknown
-- Changes are fenced by the job's generation ($2).

-- name: find_waiting
-- The message that a bare `!now` of sender $1 to agent $2 in conversation $3 means: the one that it
-- replies to ($4), directly or through a notice, or else the latest. $5: jobs that came after it.
WITH own AS (
    SELECT *, event_id IN (SELECT $4::text UNION ALL
                           SELECT reply_to FROM bridge_room_notices WHERE event_id = $4) AS is_named
      FROM bridge_delegations
     WHERE (sender, ghost, coalesce(context_key, room_id)) = ($1, $2, $3)
       AND origin = 'message' AND attempts = 0 AND failed_job IS NULL AND job_id <> ALL ($5::text[])
), latest AS (
    -- One that was just steered counts, so that a repeated `!now` does not pick an earlier one.
    SELECT * FROM own
     WHERE is_named OR state = 'pending' AND kind <> 'command'
        OR steers IS NOT NULL AND merged_into IS NOT NULL
     ORDER BY is_named IS TRUE DESC, seq DESC LIMIT 1
)
SELECT job_id FROM latest WHERE state = 'pending';

-- name: find_turn
-- Lock the job $1, and find its sender's running job. For one of the commands $2, any sender's will do.
SELECT d.aside_to IS NOT NULL AS is_aside, d.attachments IS NOT NULL AS has_files,
       turn.job_id AS turn_id, turn.is_asking, d.kind, d.commands, d.prompt,
       EXISTS (SELECT FROM bridge_delegations
                WHERE terminal_at IS NULL AND (room_id, ghost) = (d.room_id, d.ghost)
                  AND bridge_task_context(context_key) IS NOT DISTINCT FROM bridge_task_context(d.context_key)
                  AND seq < d.seq AND state <> 'reply_pending' AND retry_at IS NULL
                  AND wait_cause IS DISTINCT FROM 'behind_failure') AS is_queued
  FROM bridge_delegations AS d
  LEFT JOIN LATERAL (
      SELECT job_id, state = 'awaiting_input' AND NOT EXISTS (
                 SELECT FROM bridge_delegation_controls
                  WHERE job_id = t.job_id AND kind = 'continuation' AND terminal_at IS NULL
             ) AS is_asking
        FROM bridge_delegations AS t
       WHERE terminal_at IS NULL AND (room_id, ghost) = (d.room_id, d.ghost) AND seq < d.seq
         AND context_key IS NOT DISTINCT FROM d.context_key
         AND (sender = d.sender AND (origin = 'message' OR bridge_is_forge_work(origin))
              OR d.kind = 'command' AND d.commands <@ $2::text[])
         AND state <> 'reply_pending' AND (state <> 'pending' OR lease_owner IS NOT NULL)
         AND NOT held AND steering IS DISTINCT FROM 'sent'
       ORDER BY seq LIMIT 1
  ) AS turn ON true
 WHERE d.job_id = $1 AND d.state = 'pending' AND d.lease_owner IS NULL
   FOR UPDATE OF d;

-- name: want
-- Mark the job $1 for the running job $2, and wake that one's worker.
WITH due AS (
    UPDATE bridge_delegations SET due_at = statement_timestamp()
     WHERE job_id IN (SELECT job_id FROM bridge_delegations
                       WHERE job_id = $2 AND state = 'awaiting_input' FOR UPDATE SKIP LOCKED)
)
UPDATE bridge_delegations SET steers = $2, steering = 'wanted', generation = generation + 1
 WHERE job_id = $1
RETURNING pg_notify('bridge_work', $2);

-- name: want_take_back
-- Mark each `!takeback` ($2) behind the job $1, whoever sent it, and also after `!new`.
UPDATE bridge_delegations AS d SET steers = $1, steering = 'wanted', generation = d.generation + 1
  FROM bridge_delegations AS turn
 WHERE turn.job_id = $1 AND d.terminal_at IS NULL AND d.ghost = turn.ghost
   AND d.room_id IN (turn.room_id, turn.moved_to)
   AND bridge_context_thread(d.context_key) = bridge_context_thread(turn.context_key)
   AND d.state = 'pending' AND d.lease_owner IS NULL AND d.origin = 'message'
   AND d.commands = ARRAY[$2::text]
   AND (d.steering IS NULL OR d.steering = 'wanted' AND d.steers <> $1);

-- name: set_reply
-- Give the notice $1 the text $2. Without a text, nothing is posted.
UPDATE bridge_room_notices
   SET body = $2, done_at = CASE WHEN $2::text IS NULL THEN statement_timestamp() END
 WHERE notice_id = $1 AND done_at IS NULL;

-- name: add_notice
-- Reply to the job $1 with the notice $2, of kind $3 and text $4.
INSERT INTO bridge_room_notices (notice_id, kind, room_id, ghost, sender, reply_to, thread_root, body)
SELECT $2, $3, coalesce(moved_to, room_id), ghost, sender,
       CASE WHEN moved_to IS NULL THEN event_id END, CASE WHEN moved_to IS NULL THEN thread_root END, $4
  FROM bridge_delegations WHERE job_id = $1
ON CONFLICT (notice_id) DO UPDATE SET body = excluded.body WHERE bridge_room_notices.done_at IS NULL;

-- name: read_facts
SELECT extract(epoch FROM statement_timestamp() - d.created_at)::float8 AS age_s,
       turn.canceled_by IS NOT NULL OR turn.reason <> 'answered' AS is_stopped,
       EXISTS (SELECT FROM bridge_delegations
                WHERE terminal_at IS NULL AND (room_id, ghost) = (d.room_id, d.ghost)
                  AND bridge_task_context(context_key) IS NOT DISTINCT FROM bridge_task_context(d.context_key)
                  AND seq < d.seq AND state = 'pending' AND retry_at IS NULL
                  AND wait_cause IS DISTINCT FROM 'behind_failure'
                  AND kind IS DISTINCT FROM 'request') AS follows_command
  FROM bridge_delegations AS d LEFT JOIN bridge_delegations AS turn ON turn.job_id = d.steers
 WHERE d.job_id = $1;

-- name: prepare
-- Commit the attempt and take the job from the queue. Its lease has expired already, so that a
-- worker can claim and settle it if the running job ends first.
UPDATE bridge_delegations AS d
   SET steering = 'sent', generation = d.generation + 1, context_id = turn.context_id,
       lease_owner = turn.lease_owner, lease_expires_at = statement_timestamp()
  FROM bridge_delegations AS turn
 WHERE d.job_id = $1 AND d.generation = $2 AND d.state = 'pending' AND d.steering = 'wanted'
   AND d.lease_owner IS NULL AND turn.job_id = d.steers AND turn.lease_owner IS NOT NULL
   AND d.wait_cause IS DISTINCT FROM 'behind_failure'
RETURNING d.*;

-- name: task_known
UPDATE bridge_delegations SET steering_task_id = $3
 WHERE job_id = $1 AND generation = $2 AND steering = 'sent'
RETURNING *;

-- name: decline
-- Queue the job again. If its message id was used, it gets the new one $3.
UPDATE bridge_delegations
   SET steering = 'declined', steering_task_id = NULL, context_id = NULL, generation = generation + 1,
       a2a_message_id = CASE WHEN steering = 'sent' THEN $3 ELSE a2a_message_id END,
       wait_cause = CASE WHEN steering = 'sent' AND queued_behind = steers AND canceled_by IS NULL
                         THEN 'behind_failure' ELSE wait_cause END,
       lease_owner = NULL, lease_expires_at = NULL
 WHERE job_id = $1 AND generation = $2 AND state = 'pending'
RETURNING *;

-- name: finish
-- End the job with the steering state $3. A correction ($4) becomes part of the running request,
-- so that `!retry` does not repeat that without it.
WITH job AS (
    UPDATE bridge_delegations AS d
       SET steering = $3, state = 'denied', reason = 'merged', error_code = 'steering_' || $3,
           merged_into = CASE WHEN $4::boolean THEN steers END,
           prompt = NULL, generation = generation + 1, terminal_at = statement_timestamp(),
           lease_owner = NULL, lease_expires_at = NULL
     WHERE job_id = $1 AND generation = $2 AND state = 'pending' AND steering = 'sent'
    RETURNING *
), ended AS (
    UPDATE bridge_delegation_controls
       SET state = 'dead', error_code = 'job_ended', payload = NULL, terminal_at = statement_timestamp()
     WHERE job_id IN (SELECT job_id FROM job) AND terminal_at IS NULL
)
SELECT * FROM job;

-- name: reply
-- Store a command's reply $3 with the files $4. Any worker posts it, without waiting for the turn.
UPDATE bridge_delegations
   SET steering = 'accepted', state = 'reply_pending', intended = 'delivered', reason = 'answered',
       result = $3, artifacts = $4, prompt = NULL, generation = generation + 1,
       reply_pending_at = statement_timestamp(), lease_owner = NULL, lease_expires_at = NULL
 WHERE job_id = $1 AND generation = $2 AND state = 'pending' AND steering = 'sent'
RETURNING pg_notify('bridge_work', '');

-- name: accepted
SELECT job_id FROM bridge_delegations
 WHERE steers = $1 AND steering = 'accepted' AND merged_into IS NOT NULL ORDER BY seq;

-- name: offers_retry
-- A row if `!retry` can repeat the job $1. By default, the reasons $2 are retryable.
SELECT job_id FROM bridge_delegations
 WHERE job_id = $1 AND retried_by IS NULL AND coalesce(retryable, reason = ANY ($2::text[]));

-- name: unseen
-- Whether the sender of job $1 has a queued message in its conversation, and a correction that was
-- sent since their last answer.
SELECT EXISTS (SELECT FROM bridge_delegations
                WHERE terminal_at IS NULL AND (room_id, ghost, sender) = (d.room_id, d.ghost, d.sender)
                  AND context_key IS NOT DISTINCT FROM d.context_key AND origin = 'message'
                  AND state = 'pending' AND kind IS DISTINCT FROM 'command'
                  AND steering IS DISTINCT FROM 'sent') AS is_queued,
       EXISTS (SELECT FROM bridge_delegations
                WHERE steers = $1 AND (steering = 'sent'
                      OR merged_into IS NOT NULL AND terminal_at > d.task_known_at)) AS is_steered
  FROM bridge_delegations AS d WHERE job_id = $1;

-- name: offer
-- Give the hint $1 to the first message that queues behind its sender's turn, and has no hint yet.
INSERT INTO bridge_room_notices (notice_id, kind, room_id, ghost, sender, reply_to, thread_root, body)
SELECT 'offer-' || turn.job_id, 'steering', d.room_id, d.ghost, d.sender, d.event_id, d.thread_root, $1
  FROM bridge_delegations AS turn
  JOIN bridge_delegations AS d
    ON d.terminal_at IS NULL AND d.seq > turn.seq AND d.context_key IS NOT DISTINCT FROM turn.context_key
   AND (d.room_id, d.ghost, d.sender) = (turn.room_id, turn.ghost, turn.sender)
 WHERE turn.terminal_at IS NULL AND turn.steerable AND turn.state = 'awaiting_task'
   AND turn.wait_cause IS NULL AND turn.canceled_by IS NULL AND NOT turn.held
   AND d.state = 'pending' AND d.origin = 'message' AND d.kind = 'request'
   AND num_nonnulls(d.steering, d.aside_to, d.attachments, d.moved_to, d.failed_job) = 0
   AND NOT EXISTS (SELECT FROM bridge_room_notices WHERE notice_id = 'offer-' || turn.job_id)
   AND NOT EXISTS (SELECT FROM bridge_room_notices
                    WHERE reply_to = d.event_id AND kind = 'how_to_stop')
 ORDER BY d.seq
ON CONFLICT DO NOTHING;
