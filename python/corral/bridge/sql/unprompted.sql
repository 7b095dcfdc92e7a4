-- Admission of jobs that no Matrix event started.

-- name: lock_intake
-- Other admissions wait until the transaction ends. The new count makes them read the ledger again.
UPDATE bridge_intake SET admissions = admissions + 1;

-- name: read_load
-- $1 deduplication keys, $2 rooms
SELECT ARRAY(SELECT mention FROM bridge_seen WHERE mention = ANY ($1::bytea[])) AS seen,
       ARRAY(SELECT ghost FROM bridge_delegations WHERE terminal_at IS NULL) AS agents,
       ARRAY(SELECT ARRAY[coalesce(moved_to, room_id), ghost] FROM bridge_delegations
              WHERE terminal_at IS NULL AND origin <> 'message') AS unprompted,
       ARRAY(SELECT coalesce(moved_to, room_id) FROM bridge_delegations
              WHERE terminal_at IS NULL AND coalesce(moved_to, room_id) = ANY ($2::text[])) AS rooms;

-- name: insert
-- Arrays of the jobs, in order. A job that has a reason is stored as denied, with a pending notice.
WITH given AS (
    SELECT * FROM unnest($1::bytea[], $2::text[], $3::text[], $4::text[], $5::text[], $6::text[],
                         $7::text[], $8::text[], $9::text[], $10::text[], $11::text[], $12::text[],
                         $13::text[], $14::text[], $15::boolean[], $16::boolean[], $17::text[],
                         $18::text[])
        WITH ORDINALITY AS j (seen_key, job_id, event_id, origin, origin_name, room_id, ghost, sender,
                              thread_root, prompt, message_id, context_key, task_id, context_id,
                              plain, quiet, reason, attachments, ord)
), seen AS (
    INSERT INTO bridge_seen SELECT seen_key FROM given
), jobs AS (
    INSERT INTO bridge_delegations
           (job_id, event_id, origin, origin_name, room_id, ghost, sender, thread_root, prompt,
            a2a_message_id, context_key, task_id, context_id, plain, quiet, attachments, expires,
            state, reason, notice_pending, terminal_at)
    SELECT job_id, event_id, origin, origin_name, room_id, ghost, sender, thread_root,
           CASE WHEN reason IS NULL THEN prompt END,
           message_id, context_key, task_id, context_id, plain, quiet, attachments, task_id IS NULL,
           CASE WHEN reason IS NULL THEN 'pending' ELSE 'denied' END, reason, reason,
           CASE WHEN reason IS NOT NULL THEN statement_timestamp() END
      FROM given ORDER BY ord
)
SELECT pg_notify('bridge_work', '');
