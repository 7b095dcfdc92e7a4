-- Worker coordination: claims, leases, takeovers, denial notices and retention.

-- name: begin_claim
BEGIN; SELECT pg_advisory_xact_lock(1129272898, 3);

-- name: commit
COMMIT;

-- name: claim
-- $1 worker, $2 lease duration, $3 jobs to claim at most, $4 global lease limit, $5 paused agents,
-- $6 jobs to skip: this worker still runs them, or they have no slot.
-- Jobs are claimed in admission order, and only a room's oldest open job is eligible, counting those
-- of the room that it replaced. The selection is materialised:
-- inside a join it could run again for each row and exceed the limit.
WITH taken AS MATERIALIZED (
    SELECT job_id, lease_owner FROM bridge_delegations AS head
     WHERE terminal_at IS NULL AND retry_at IS NULL AND wait_cause IS DISTINCT FROM 'behind_failure'
       AND due_at <= statement_timestamp()
       AND (lease_expires_at IS NULL OR lease_expires_at <= statement_timestamp())
       AND (NOT ghost = ANY ($5::text[]) OR state = 'reply_pending' OR canceled_by IS NOT NULL)
       AND NOT job_id = ANY ($6::text[])
       AND NOT EXISTS (SELECT FROM bridge_delegations AS older
                        WHERE older.terminal_at IS NULL AND older.room_id = head.room_id
                          AND older.seq < head.seq AND bridge_queues_behind(head, older))
       AND NOT EXISTS (SELECT FROM bridge_delegations AS older
                        WHERE older.terminal_at IS NULL
                          AND older.moved_to = coalesce(head.moved_to, head.room_id)
                          AND older.seq < head.seq AND bridge_queues_behind(head, older))
     ORDER BY seq
     LIMIT greatest(0, least($3::bigint, $4::bigint - (
         SELECT count(*) FROM bridge_delegations
          WHERE terminal_at IS NULL AND lease_expires_at > statement_timestamp())))
       FOR UPDATE SKIP LOCKED
)
UPDATE bridge_delegations AS d
   SET lease_owner = $1, lease_expires_at = statement_timestamp() + $2::interval,
       generation = generation + 1, claims = claims + 1,
       recoveries = recoveries + (taken.lease_owner IS NOT NULL)::integer
  FROM taken
 WHERE d.job_id = taken.job_id
RETURNING d.*, taken.lease_owner IS NOT NULL AS recovered;

-- name: same_conversation
-- With order per conversation, `claim` adds this to each comparison with an older job. A pull request's
-- notice is in the chat's conversation, but may follow a task's reply.
older.ghost = head.ghost
AND (bridge_context_thread(older.context_key) = bridge_context_thread(head.context_key)
     OR older.job_id = head.after_job);

-- name: disown
-- Expire our leases on jobs that we are not running, as after a claim whose outcome is unknown.
UPDATE bridge_delegations SET lease_expires_at = statement_timestamp()
 WHERE terminal_at IS NULL AND lease_owner = $1 AND NOT job_id = ANY ($2::text[]);

-- name: renew
-- $3: the worker's running jobs. It has lost the lease on any that is not returned.
UPDATE bridge_delegations SET lease_expires_at = statement_timestamp() + $2::interval
 WHERE lease_owner = $1 AND job_id = ANY ($3::text[])
RETURNING job_id;

-- name: clock_went_back
-- A time further ahead than its maximum shows that the database's clock went back. Make such jobs
-- due now and shorten such leases. $1 longest backoff, $2 longest rate-limit delay, $3 lease
-- duration. Jobs that wait for input are exempt, because any due time is valid for them.
WITH open AS (
    SELECT job_id, state <> 'awaiting_input' AND due_at > statement_timestamp()
               + CASE error_code WHEN 'rate_limited' THEN $2::interval ELSE $1::interval END AS far
      FROM bridge_delegations WHERE terminal_at IS NULL
), notices AS (
    UPDATE bridge_delegations SET due_at = statement_timestamp()
     WHERE notice_pending IS NOT NULL AND due_at > statement_timestamp() + $1::interval
    RETURNING job_id
), jobs AS (
    UPDATE bridge_delegations AS d
       SET due_at = CASE WHEN far THEN statement_timestamp() ELSE due_at END,
           lease_expires_at = CASE WHEN lease_expires_at > statement_timestamp() + $3::interval
                                   THEN statement_timestamp() + $3::interval
                                   ELSE lease_expires_at END
      FROM open
     WHERE d.job_id = open.job_id AND d.terminal_at IS NULL
       AND (far OR lease_expires_at > statement_timestamp() + $3::interval)
    RETURNING d.job_id
)
SELECT job_id FROM notices UNION ALL SELECT job_id FROM jobs;

-- name: register
-- Repeated after each reconnect: another worker may have deleted our row as dead.
INSERT INTO bridge_workers (worker_id, boot_id, pid_namespace, pid, start_ticks)
VALUES ($1, $2, $3, $4, $5)
ON CONFLICT (worker_id) DO UPDATE SET pid = excluded.pid
RETURNING lock_id;

-- name: hold
-- Take the worker's liveness lock, which lasts until the session ends.
SELECT pg_try_advisory_lock(1129272899, $1);

-- name: begin
BEGIN;

-- name: rollback
ROLLBACK;

-- name: idle
-- Have the server disconnect us if this transaction is idle for longer than $1.
SELECT set_config('idle_in_transaction_session_timeout', $1, true);

-- name: hold_intake
-- Take the intake lock, which lasts until the transaction ends.
SELECT pg_try_advisory_xact_lock(1129272898, 4);

-- name: worker_is_alive
-- Whether this worker is registered and this connection holds its lock.
SELECT EXISTS (SELECT FROM bridge_workers WHERE worker_id = $1)
   AND EXISTS (SELECT FROM pg_locks
                WHERE locktype = 'advisory' AND classid = 1129272899 AND objsubid = 2
                  AND objid = $2::integer::oid AND granted AND pid = pg_backend_pid());

-- name: workers
-- All other workers, and whether each one's lock is still held.
SELECT w.*, EXISTS (
           SELECT FROM pg_locks AS l
            WHERE l.locktype = 'advisory' AND l.classid = 1129272899 AND l.objsubid = 2
              AND l.objid = w.lock_id::oid AND l.granted
              AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
       ) AS alive
  FROM bridge_workers AS w WHERE worker_id <> $1;

-- name: terminate_stalled
-- Terminate bridge connections that block another and have stalled for $1 inside a statement, such
-- as between prepare and execute. The server does not see them as idle, so no timeout applies.
SELECT pg_terminate_backend(still.pid) FROM pg_stat_activity AS still
 WHERE datname = current_database() AND usename = session_user
   AND application_name = current_setting('application_name')
   AND state = 'active' AND wait_event = 'ClientRead'
   AND state_change < statement_timestamp() - $1::interval
   AND EXISTS (SELECT FROM pg_locks AS l
                WHERE NOT l.granted AND still.pid = ANY (pg_blocking_pids(l.pid)));

-- name: take_over
-- $1 workers whose session ended: expire their leases, except on jobs with a call in flight.
-- $2 workers whose process has also exited: expire all their leases.
UPDATE bridge_delegations AS d
   SET lease_expires_at = statement_timestamp()
 WHERE terminal_at IS NULL AND lease_expires_at > statement_timestamp()
   AND (lease_owner = ANY ($2::text[])
        OR lease_owner = ANY ($1::text[])
           AND NOT (state = 'a2a_prepared' AND attempts > never_left)
           AND NOT EXISTS (SELECT FROM bridge_delegation_controls AS c
                            WHERE c.job_id = d.job_id AND c.state = 'prepared'
                              AND c.kind IN ('cancel', 'continuation')))
RETURNING job_id;

-- name: purge_workers
-- Delete dead workers, unless they have reconnected or still own a job.
DELETE FROM bridge_workers AS w
 WHERE worker_id = ANY ($1::text[])
   AND NOT EXISTS (
           SELECT FROM pg_locks AS l
            WHERE l.locktype = 'advisory' AND l.classid = 1129272899 AND l.objsubid = 2
              AND l.objid = w.lock_id::oid AND l.granted
              AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database()))
   AND NOT EXISTS (SELECT FROM bridge_delegations
                    WHERE terminal_at IS NULL AND lease_owner = w.worker_id);

-- name: notices
-- Claim denied jobs whose notice is not posted yet. The delay ($1) keeps other workers off them.
-- With $3, the refusal of a message waits for `fold_refusals`. A cancellation waits a while for
-- the end of its task's work.
WITH taken AS MATERIALIZED (
    SELECT job_id FROM bridge_delegations
     WHERE notice_pending IS NOT NULL AND due_at <= statement_timestamp()
       AND NOT ($3 AND notice_pending <> 'canceled' AND origin = 'message' AND failures = 0)
       AND (NOT holds_queue OR NOT EXISTS (
               SELECT FROM bridge_room_notices AS n
                WHERE notice_id = 'stop-' || job_id AND done_at IS NULL
                  AND n.created_at > statement_timestamp() - interval '25 seconds'))
     ORDER BY seq LIMIT $2 FOR UPDATE SKIP LOCKED
)
UPDATE bridge_delegations AS d
   SET due_at = statement_timestamp() + $1::interval, failures = failures + 1
  FROM taken
 WHERE d.job_id = taken.job_id
RETURNING d.job_id, d.event_id, d.room_id, d.ghost, d.thread_root, d.notice_pending, d.canceled_by,
          d.origin, d.origin_name, d.created_at, d.terminal_at, d.sender, d.excerpt,
          extract(epoch FROM statement_timestamp() - d.created_at)::float8 AS age_s;

-- name: notice_sent
UPDATE bridge_delegations
   SET notice_pending = NULL, notice_event_id = coalesce(notice_event_id, $2), error_code = $3,
       generation = generation + 1
 WHERE job_id = $1 AND notice_pending IS NOT NULL;

-- name: purge_jobs
-- Purge delivered and denied jobs after the retention period ($1). A request's jobs hold the ids of
-- its messages, so for them the period starts when its last retry or timed retry ends.
WITH retried AS (
    SELECT job_id, retry_of FROM bridge_delegations
     WHERE retry_of IS NOT NULL AND (terminal_at < statement_timestamp() - $1::interval) IS NOT TRUE
    UNION ALL
    SELECT job_id, retry_of FROM bridge_schedules AS s
      JOIN bridge_delegations ON job_id = ANY (s.retry_job || s.retry_with)
     WHERE s.state <> 'ended' OR s.stopped_at >= statement_timestamp() - $1::interval
)
DELETE FROM bridge_delegations
 WHERE job_id IN (
     SELECT job_id FROM bridge_delegations
      WHERE state IN ('delivered', 'denied') AND notice_pending IS NULL AND cancel_due_at IS NULL
        AND terminal_at < statement_timestamp() - $1::interval
        AND coalesce(merged_into, retry_of, job_id) NOT IN (SELECT coalesce(retry_of, job_id) FROM retried)
        AND NOT (follows_retry AND queued_behind IN (SELECT job_id FROM retried))
      LIMIT $2)
RETURNING job_id;

-- name: purge_transactions
DELETE FROM bridge_appservice_transactions
 WHERE id IN (
     SELECT id FROM bridge_appservice_transactions AS t
      WHERE committed_at < statement_timestamp() - $1::interval
        AND NOT EXISTS (SELECT FROM bridge_delegations WHERE transaction_id = t.id)
      LIMIT $2)
RETURNING id;

-- name: purge_markers
DELETE FROM bridge_processed_events
 WHERE processed_at < statement_timestamp() - interval '24 hours';
