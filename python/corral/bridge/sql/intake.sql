-- Admission of a transaction. Each admission increments a counter from the value that `read_admission_state` saw.
-- If another admission came in between, nothing is written and the caller reads again.

-- name: prefer_index_scans
-- For a session that caches its plans. A plan made for an empty table would go on reading all of it,
-- and a bitmap scan revisits every job that has ended since the last vacuum.
SET enable_seqscan = off;
SET enable_bitmapscan = off;

-- name: begin
BEGIN;

-- name: commit
COMMIT;

-- name: rollback
ROLLBACK;

-- name: read_admission_state
-- $1 transaction id, $2 digests of mentions, $3 event ids, $4 rooms, $5 whether to return all of
-- their open jobs, or only those that wait for an answer
WITH queued AS (
    SELECT coalesce(moved_to, room_id) AS room_id, ghost, origin,
           kind IS NULL AND prompt IS NOT NULL AS is_unclassified
      FROM bridge_delegations WHERE terminal_at IS NULL
), rooms AS (
    SELECT room_id, count(*) AS jobs FROM queued GROUP BY 1
)
SELECT latest.epoch, latest.body_digest, latest.event_ids, latest.event_digests,
       (SELECT array_agg(mention) FROM bridge_seen WHERE mention = ANY ($2::bytea[])) AS seen,
       (SELECT array_agg(event_id) FROM bridge_processed_events
         WHERE event_id = ANY ($3::text[])
           AND processed_at > statement_timestamp() - interval '24 hours') AS processed,
       (SELECT admissions FROM bridge_intake) AS admissions,
       (SELECT count(*) FROM queued) AS total,
       EXISTS (SELECT FROM queued WHERE is_unclassified) AS has_unclassified,
       (SELECT max(jobs) FROM rooms) AS fullest,
       (SELECT json_object_agg(room_id, jobs) FROM rooms WHERE room_id = ANY ($4::text[])) AS rooms,
       (SELECT json_object_agg(ghost, jobs)
          FROM (SELECT ghost, count(*) AS jobs FROM queued GROUP BY 1) AS agents) AS agents,
       ARRAY(SELECT ARRAY[room_id, ghost] FROM queued WHERE origin <> 'message') AS unprompted,
       (
           SELECT json_agg(json_build_object(
               'job_id', job_id, 'event_id', event_id, 'sender', sender,
               'room_id', coalesce(moved_to, room_id),
               'ghost', ghost, 'state', state, 'thread_root', thread_root,
               'leased', lease_owner IS NOT NULL, 'is_steered', (steering = 'sent') IS TRUE,
               'input_generation', input_generation, 'origin', origin, 'context_key', context_key,
               'mergeable', mergeable, 'asks_approval', asks_approval, 'choices', choices,
               'stands_alone', is_command OR separate, 'aside_to', aside_to, 'wait_cause', wait_cause,
               'question_event', q.question_event, 'question_txn_id', q.question_txn_id,
               'asked_s', extract(epoch FROM statement_timestamp() - q.asked_at),
               'closing', EXISTS (SELECT FROM bridge_delegation_controls AS c
                                   WHERE c.job_id = d.job_id AND c.kind = 'cancel'
                                     AND (c.input_generation = d.input_generation
                                          OR c.terminal_at IS NULL)),
               'ours', (SELECT array_agg(event_id) FROM bridge_delegation_controls AS c
                         WHERE c.job_id = d.job_id AND c.event_id IS NOT NULL)
                       || coalesce(primary_event_id, nullif(progress_event_id, '')),
               'merged', ARRAY(SELECT event_id FROM bridge_delegations WHERE merged_into = d.job_id)
                         || CASE WHEN start_by_ms IS NOT NULL THEN retry_events END,
               'attempt_events', CASE WHEN failed_job IS NOT NULL OR continue_at IS NOT NULL
                                      THEN bridge_job_events(d) ELSE '{}' END,
               'follow_ups', ARRAY(SELECT f.event_id FROM bridge_delegations AS f
                                    WHERE d.retry_at IS NOT NULL AND f.event_id = ANY (d.retry_events)
                                      AND f.ghost = d.ghost AND f.failed_job IS NOT NULL
                                      AND f.reason = 'merged'),
               'will_retry', continue_at IS NOT NULL,
               'controls', (SELECT count(*) FROM bridge_delegation_controls AS c
                             WHERE c.job_id = d.job_id),
               'answered', EXISTS (SELECT FROM bridge_delegation_controls AS c
                                    WHERE c.job_id = d.job_id AND c.kind = 'continuation'
                                      AND c.input_generation = d.input_generation
                                      AND c.terminal_at IS NULL),
               'earlier', ARRAY(SELECT c.event_id FROM bridge_delegation_controls AS c
                                 WHERE c.job_id = d.job_id AND c.kind = 'question'
                                   AND c.input_generation < d.input_generation
                                UNION ALL
                                SELECT c.source_event FROM bridge_delegation_controls AS c
                                 WHERE c.job_id = d.job_id AND c.kind = 'continuation'
                                   AND c.state = 'applied')
           ) ORDER BY coalesce(request_seq, seq))
             FROM bridge_delegations AS d
             LEFT JOIN LATERAL (
                 SELECT c.event_id AS question_event, c.message_id AS question_txn_id,
                        c.prepared_at AS asked_at
                   FROM bridge_delegation_controls AS c
                  WHERE c.job_id = d.job_id AND c.kind = 'question'
                    AND c.input_generation = d.input_generation LIMIT 1
             ) AS q ON true
            WHERE terminal_at IS NULL AND coalesce(moved_to, room_id) = ANY ($4::text[])
              AND ($5::boolean OR state = 'awaiting_input')
       ) AS jobs
  FROM (SELECT 1) AS one
  LEFT JOIN LATERAL (
      SELECT epoch, body_digest, event_ids, event_digests FROM bridge_appservice_transactions
       WHERE txn_id = $1 ORDER BY epoch DESC LIMIT 1
  ) AS latest ON true;

-- name: seen
-- $1 digests of mentions, $2 their event ids
SELECT (SELECT array_agg(mention) FROM bridge_seen WHERE mention = ANY ($1::bytea[])) AS seen,
       (SELECT array_agg(event_id) FROM bridge_processed_events
         WHERE event_id = ANY ($2::text[])) AS processed;

-- name: record
-- Store a transaction ($2 to $6) without jobs. Writes nothing unless the counter is still $1.
WITH turn AS (
    UPDATE bridge_intake SET admissions = admissions + 1 WHERE admissions = $1 RETURNING admissions
)
INSERT INTO bridge_appservice_transactions (txn_id, epoch, body_digest, event_ids, event_digests)
SELECT $2::text, $3::integer, $4::bytea, $5::text[], $6::bytea[] FROM turn RETURNING id;

-- name: admit
-- Like `record`, with jobs: $7 to $17 are arrays of the mentions, in order. A mention that has a
-- reason is stored as denied, with a pending notice. Any other kind than `request` is stored later
-- in the same transaction.
WITH turn AS (
    UPDATE bridge_intake SET admissions = admissions + 1 WHERE admissions = $1 RETURNING admissions
), txn AS (
    INSERT INTO bridge_appservice_transactions
           (txn_id, epoch, body_digest, event_ids, event_digests)
    SELECT $2::text, $3::integer, $4::bytea, $5::text[], $6::bytea[] FROM turn RETURNING id
), given AS (
    SELECT * FROM unnest($7::text[], $8::text[], $9::text[], $10::text[], $11::text[], $12::text[],
                         $13::text[], $14::text[], $15::text[], $16::text[], $17::bytea[])
        WITH ORDINALITY AS m (job_id, event_id, room_id, ghost, sender, thread_root, traceparent,
                              prompt, message_id, reason, mention, ord)
), seen AS (
    INSERT INTO bridge_seen SELECT mention FROM given, txn
), jobs AS (
    INSERT INTO bridge_delegations
           (job_id, transaction_id, event_id, room_id, ghost, sender, thread_root, traceparent,
            prompt, a2a_message_id, kind, state, reason, notice_pending, terminal_at)
    SELECT job_id, txn.id, event_id, room_id, ghost, sender, thread_root, traceparent,
           CASE WHEN reason IS NULL THEN prompt END, message_id, 'request',
           CASE WHEN reason IS NULL THEN 'pending' ELSE 'denied' END, reason, reason,
           CASE WHEN reason IS NOT NULL THEN statement_timestamp() END
      FROM given, txn ORDER BY ord
)
SELECT id, pg_notify('bridge_work', '') FROM txn;

-- name: new_transaction
-- A condition for `record` and `admit` when they run without `read_admission_state`.
NOT EXISTS (SELECT FROM bridge_appservice_transactions WHERE txn_id = $2::text);

-- name: new_mentions
-- Likewise, for `admit`. A mention by someone who has been asked a question may be its answer.
NOT EXISTS (SELECT FROM bridge_seen WHERE mention = ANY ($17::bytea[]))
AND NOT EXISTS (SELECT FROM bridge_processed_events WHERE event_id = ANY ($8::text[]))
AND NOT EXISTS (SELECT FROM bridge_delegations
                 WHERE state = 'awaiting_input' AND sender = ANY ($11::text[]));

-- name: answered
-- Mark mentions that became controls as seen, so that a redelivery does not turn them into jobs.
INSERT INTO bridge_seen SELECT unnest($1::bytea[]) ON CONFLICT DO NOTHING;

-- name: still_asking
-- Lock the jobs that get an answer. One that stopped waiting since `read_admission_state` is not returned.
SELECT job_id FROM bridge_delegations
 WHERE job_id = ANY ($1::text[]) AND state = 'awaiting_input' FOR UPDATE;

-- name: still_waiting
-- Likewise for jobs that the plan ends at once: one may have been claimed or merged.
SELECT job_id FROM bridge_delegations
 WHERE job_id = ANY ($1::text[]) AND state = 'pending' AND lease_owner IS NULL FOR UPDATE;

-- name: still_open
-- Likewise for jobs that get a cancellation: an automatic retry may have taken one's place.
SELECT job_id FROM bridge_delegations
 WHERE job_id = ANY ($1::text[]) AND terminal_at IS NULL FOR UPDATE;

-- name: edit
-- Give job $1 of sender $2 the prompt $3, files $4, kind $6 and commands $7 of an edit from time $5,
-- unless it has a later one. $8: it has `corral.separate`.
-- $9: its commands only show something. The new generation fences a worker that is about to send the old text.
-- No row means that the text was possibly sent, or is part of a merged turn. Run `lock_job` first,
-- so that a merge in progress is seen.
UPDATE bridge_delegations AS d
   SET prompt = CASE WHEN edited_ms > $5 THEN prompt ELSE $3 END,
       attachments = CASE WHEN edited_ms > $5 THEN attachments ELSE $4 END,
       kind = CASE WHEN edited_ms > $5 THEN kind ELSE $6 END,
       commands = CASE WHEN edited_ms > $5 THEN commands ELSE $7 END,
       is_command = CASE WHEN edited_ms > $5 THEN is_command ELSE $6 = 'command' END,
       separate = CASE WHEN edited_ms > $5 THEN separate ELSE $8 END,
       only_shows = CASE WHEN edited_ms > $5 THEN only_shows ELSE $9 END,
       mergeable = mergeable AND $6 = 'request',
       edited_ms = greatest(edited_ms, $5), generation = generation + 1,
       lease_owner = NULL, lease_expires_at = NULL
 WHERE job_id = $1 AND sender = $2
   AND state IN ('pending', 'a2a_prepared') AND attempts = never_left
   AND steering IS DISTINCT FROM 'sent'
   AND NOT EXISTS (SELECT FROM bridge_delegations WHERE merged_into = d.job_id)
RETURNING job_id, pg_notify('bridge_work', '');

-- name: lock_job
SELECT FROM bridge_delegations WHERE job_id = $1 FOR UPDATE;

-- name: control
-- Add controls from arrays, in order. Their jobs are locked, so that none ends meanwhile.
WITH parent AS (
    SELECT job_id FROM bridge_delegations
     WHERE job_id = ANY ($2::text[]) AND terminal_at IS NULL FOR UPDATE
), added AS (
    INSERT INTO bridge_delegation_controls
           (control_id, job_id, kind, source_event, slot, sender, input_generation, fingerprint,
            payload, message_id)
    SELECT control_id, job_id, kind, source_event, 0, sender, input_generation, fingerprint,
           payload, message_id
      FROM unnest($1::text[], $2::text[], $3::text[], $4::text[], $5::text[], $6::integer[],
                  $7::bytea[], $8::text[], $9::text[])
           WITH ORDINALITY AS c (control_id, job_id, kind, source_event, sender,
                                 input_generation, fingerprint, payload, message_id, ord)
      JOIN parent USING (job_id)
     ORDER BY ord
    ON CONFLICT DO NOTHING
    RETURNING job_id, kind, sender
), due AS (
    UPDATE bridge_delegations AS d
       SET due_at = statement_timestamp(), canceled_by = coalesce(canceled_by, a.by)
      FROM (SELECT job_id, min(sender) FILTER (WHERE kind = 'cancel') AS by
              FROM added GROUP BY job_id) AS a
     WHERE d.job_id = a.job_id
    RETURNING d.job_id
)
SELECT count(*), count(pg_notify('bridge_work', job_id)) FROM due;

-- name: cancel_queued
-- End unclaimed jobs at once, which frees their places; the notice is posted out of turn. $1 jobs,
-- $2 who cancelled each. A job that is not returned was claimed, and gets a cancel control instead.
-- A pull request's turn that was never sent becomes its event's notice.
WITH asked AS (
    SELECT DISTINCT ON (job_id) * FROM unnest($1::text[], $2::text[]) AS a (job_id, by)
), job AS (
    UPDATE bridge_delegations AS d
       SET state = 'denied', reason = 'canceled', notice_pending = 'canceled', prompt = NULL,
           canceled_by = asked.by, generation = generation + 1,
           terminal_at = statement_timestamp(), due_at = statement_timestamp()
      FROM asked
     WHERE d.job_id = asked.job_id AND state = 'pending' AND lease_owner IS NULL
       AND NOT (origin = 'pull' AND pull_notice IS NOT NULL AND attempts = never_left)
    RETURNING d.job_id
), notice AS (
    UPDATE bridge_delegations AS d
       SET origin = 'late', canceled_by = asked.by, generation = generation + 1, wait_cause = NULL,
           waiting_since = NULL, due_at = statement_timestamp()
      FROM asked
     WHERE d.job_id = asked.job_id AND state = 'pending' AND lease_owner IS NULL
       AND origin = 'pull' AND pull_notice IS NOT NULL AND attempts = never_left
    RETURNING d.job_id
), ended AS (
    UPDATE bridge_delegation_controls
       SET state = 'dead', error_code = coalesce(error_code, 'job_ended'), payload = NULL,
           terminal_at = statement_timestamp()
     WHERE job_id IN (SELECT job_id FROM job) AND terminal_at IS NULL
)
SELECT job_id, pg_notify('bridge_work', '') FROM (TABLE job UNION ALL TABLE notice) AS stopped;

-- name: redact_queued
-- Deny jobs whose message was redacted before they started. No notice is posted. A released job may
-- still have open controls, which end with it. $2: the room of each redaction, if it was an event.
WITH job AS (
    UPDATE bridge_delegations AS d
       SET state = 'denied', reason = 'redacted', prompt = NULL, generation = generation + 1,
           terminal_at = statement_timestamp()
     WHERE event_id = ANY ($1::text[]) AND state = 'pending' AND lease_owner IS NULL
       AND ($2::text[] IS NULL OR (event_id, room_id) IN (SELECT * FROM unnest($1, $2)))
       AND NOT EXISTS (SELECT FROM bridge_delegations WHERE merged_into = d.job_id)
    RETURNING job_id
), ended AS (
    UPDATE bridge_delegation_controls
       SET state = 'dead', error_code = coalesce(error_code, 'job_ended'), payload = NULL,
           terminal_at = statement_timestamp()
     WHERE job_id IN (SELECT job_id FROM job) AND terminal_at IS NULL
)
SELECT job_id FROM job;

-- name: conflict
INSERT INTO bridge_transaction_conflicts AS c (txn_id, answer, last_digest) VALUES ($1, $2, $3)
ON CONFLICT (txn_id) DO UPDATE
   SET times = c.times + 1, answer = $2, last_digest = $3, last_at = statement_timestamp();
