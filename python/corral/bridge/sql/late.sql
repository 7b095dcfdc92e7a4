-- Late output: tasks that an agent started by itself.

-- name: has_met
-- Whether agent $1 can have a conversation to continue.
SELECT EXISTS (SELECT FROM bridge_contexts WHERE ghost = $1)
    OR EXISTS (SELECT FROM bridge_delegations WHERE ghost = $1);

-- name: cursor
SELECT coalesce((SELECT cursor FROM bridge_late_cursors WHERE ghost = $1), 0);

-- name: conversation
-- Where output of agent $1 belongs: with the job of message $2 or task $3, else with the newest job
-- of context $4. Jobs are purged, but a room's current context is not.
SELECT * FROM (
    SELECT coalesce(moved_to, room_id) AS room_id, thread_root, sender, plain, context_key, job_id, seq,
           (a2a_message_id = $2 OR task_id = $3) IS TRUE AS followed, bridge_first_job(d) AS first_job,
           origin, pull, audience, issue
      FROM bridge_delegations AS d
     WHERE ghost = $1 AND (a2a_message_id = $2 OR task_id = $3 OR context_id = $4)
    UNION ALL
    SELECT NULL, NULL, NULL, false, room_id, NULL, 0, false, NULL, NULL, NULL, NULL, NULL
      FROM bridge_contexts WHERE ghost = $1 AND context_id = $4
) AS candidates ORDER BY followed DESC, seq DESC LIMIT 1;

-- name: set_followed
-- The followed job's task ($3) counts as the cause, unless the agent names another.
UPDATE bridge_delegations SET after_job = $2, caused_by = $3, pull = $4, audience = $5, issue = $6
 WHERE job_id = $1;

-- name: advance
INSERT INTO bridge_late_cursors AS c (ghost, cursor) VALUES ($1, $2)
ON CONFLICT (ghost) DO UPDATE SET cursor = greatest(c.cursor, excluded.cursor);

-- name: record_skip
UPDATE bridge_late_cursors
   SET skipped_task = $2, skipped_why = $3, skipped_at = statement_timestamp()
 WHERE ghost = $1;
