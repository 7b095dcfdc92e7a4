-- Dependent messages were queued behind a job that has not finished its work. `bridge_defer_dependents`
-- takes them out of the queue when it ends. They join it again behind the job's retry. If there is none,
-- its sender's messages end unsent, and a later `!retry` of the job repeats them.

-- name: defer_delayed
-- The new job $1 was written $2 seconds ago, which may be before the notice of a job that has ended.
UPDATE bridge_delegations AS d
   SET queued_behind = failed.job_id, wait_cause = 'behind_failure', waiting_since = statement_timestamp()
  FROM bridge_delegations AS failed
 WHERE d.job_id = $1 AND failed.holds_queue AND failed.canceled_by IS NULL AND failed.retry_at IS NULL
   AND failed.retried_by IS NULL AND failed.reason NOT IN ('answered', 'nothing_to_report')
   AND failed.terminal_at > statement_timestamp() - make_interval(secs => $2)
   AND bridge_depends_on(d, failed);

-- name: list_decided
-- Lock the messages whose wait is over: those behind the job $1, or else all.
-- An aside returns to the queue, where it is withheld. A stop withdraws no chat command.
-- A correction in flight may yet join them, so they wait for its outcome.
SELECT d.job_id, d.ghost, d.queued_behind,
       failed.retried_by IS NOT NULL AND claimant.canceled_by IS NULL OR d.sender IS DISTINCT FROM failed.sender
           OR d.aside_to IS NOT DISTINCT FROM d.queued_behind OR is_stopped AND d.is_command
           OR bridge_is_forge_work(d.origin) AS may_run,
       (NOT is_stopped AND coalesce(failed.retryable, failed.reason = ANY ($2::text[]))
        AND (d.created_at < (SELECT restored_at FROM bridge_storage)) IS NOT TRUE) IS TRUE AS may_follow
  FROM bridge_delegations AS d
  LEFT JOIN bridge_delegations AS failed ON failed.job_id = d.queued_behind
  LEFT JOIN bridge_delegations AS retry ON retry.failed_job = failed.job_id
  LEFT JOIN bridge_delegations AS claimant ON claimant.job_id = failed.retried_by,
       LATERAL (SELECT coalesce(failed.canceled_by, retry.canceled_by, claimant.canceled_by) IS NOT NULL
                       AS is_stopped) AS stop
 WHERE d.terminal_at IS NULL AND d.wait_cause = 'behind_failure' AND d.queued_behind = coalesce($1, d.queued_behind)
   AND (failed.retried_by IS NOT NULL OR retry.wait_cause IS DISTINCT FROM 'automatic_retry')
   AND NOT EXISTS (SELECT FROM bridge_delegations
                    WHERE terminal_at IS NULL AND steering = 'sent'
                      AND steers = d.queued_behind AND queued_behind = steers)
 ORDER BY d.seq
   FOR UPDATE OF d;

-- name: requeue
-- Other jobs have passed the job $1 and may be running, so it goes to the end of the queue. Its time
-- limits start again, but a job from a backup keeps the date that marks it as such.
UPDATE bridge_delegations
   SET seq = DEFAULT, wait_cause = NULL, waiting_since = NULL, due_at = statement_timestamp(),
       created_at = CASE WHEN created_at < (SELECT restored_at FROM bridge_storage) THEN created_at
                         ELSE statement_timestamp() END,
       generation = generation + 1
 WHERE job_id = $1 AND wait_cause = 'behind_failure'
RETURNING pg_notify('bridge_work', '');

-- name: withdraw
-- End the jobs $1, with the notice $2 of kind $3 and text $4. Only with that text do they follow a `!retry`.
WITH jobs AS (
    UPDATE bridge_delegations
       SET state = 'denied', reason = 'canceled', prompt = NULL,
           follows_retry = $4::text IS NOT NULL, generation = generation + 1,
           terminal_at = statement_timestamp()
     WHERE job_id = ANY ($1::text[]) AND wait_cause = 'behind_failure'
    RETURNING *
)
INSERT INTO bridge_room_notices
       (notice_id, kind, room_id, ghost, sender, reply_to, thread_root, body, named_jobs)
SELECT $2, $3, coalesce(moved_to, room_id), ghost, sender, CASE WHEN moved_to IS NULL THEN event_id END,
       CASE WHEN moved_to IS NULL THEN thread_root END, $4, $1
  FROM jobs ORDER BY seq LIMIT 1
ON CONFLICT DO NOTHING;

-- name: list_unsent
-- The ended jobs that follow a retry of the jobs $1, and those that may have ended before it is admitted.
SELECT job_id FROM bridge_delegations
 WHERE queued_behind = ANY ($1::text[]) AND follows_retry AND retried_by IS NULL
UNION ALL
SELECT d.job_id FROM bridge_delegations AS failing, bridge_delegations AS d
 WHERE failing.job_id = ANY ($1::text[]) AND failing.holds_queue AND failing.terminal_at IS NULL
   AND d.terminal_at IS NULL AND bridge_depends_on(d, failing);

-- name: find_repeat
-- The open job that repeats only the message $1 to agent $2.
SELECT job_id FROM bridge_delegations
 WHERE event_id = $1 AND ghost = $2 AND terminal_at IS NULL
   AND queued_behind IS NOT NULL AND retry_events = ARRAY[event_id];

-- name: repeat
-- Queue the job $2, with message id $3, to repeat such a job ($1) behind the retry $4.
-- $5 prompt, $6 files, $7 messages.
WITH unsent AS (
    UPDATE bridge_delegations AS d SET retried_by = $2
      FROM bridge_delegations AS retry
     WHERE d.job_id = $1 AND d.follows_retry AND d.retried_by IS NULL
       AND retry.job_id = $4 AND retry.terminal_at IS NULL
    RETURNING d.*, retry.context_key AS key
)
INSERT INTO bridge_delegations
       (job_id, a2a_message_id, event_id, room_id, moved_to, ghost, sender, thread_root, context_key,
        traceparent, plain, separate, is_command, retry_of, retry_events, repeats_work, failed_job,
        queued_behind, aside_to, aside_generation, prompt, attachments, pull, issue)
SELECT $2, $3, event_id, room_id, moved_to, ghost, sender, thread_root, key,
       traceparent, plain, separate, is_command, coalesce(retry_of, job_id), $7, repeats_work, job_id,
       queued_behind, aside_to, aside_generation, $5, $6, pull, issue
  FROM unsent
RETURNING true;
