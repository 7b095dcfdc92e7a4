-- Stops that name a task or everything, and so are applied from the ledger's state.

-- name: lock_jobs
-- The open jobs that a stop means: those of the pull request $2 or the issue task's context $3 of
-- agent $1, or else those in room $4. With $5, only that sender's. $6: jobs that came after the stop.
-- The lock keeps a worker from claiming one before the stop is committed.
SELECT job_id, ghost, origin, origin_name, pull, input_generation,
       state = 'pending' AND lease_owner IS NULL AS is_unclaimed, retry_of IS NOT NULL AS is_retry
  FROM bridge_delegations
 WHERE terminal_at IS NULL AND canceled_by IS NULL AND (state <> 'reply_pending' OR continue_at IS NOT NULL)
   AND (origin <> 'late' OR input_generation > 0 OR continue_at IS NOT NULL)
   AND (ghost = $1 AND (pull = $2 OR bridge_task_context(context_key) = $3)
        OR coalesce(moved_to, room_id) = $4)
   AND sender = coalesce($5, sender) AND job_id <> ALL ($6::text[])
 ORDER BY seq FOR UPDATE;

-- name: find_issue
-- The latest task in the conversation of the message $1 in room $2. `!issue` may have continued it.
SELECT latest.* FROM bridge_links AS l
  JOIN bridge_issues AS i ON i.task_id = l.issue
  JOIN bridge_issues AS latest ON (latest.room_id, latest.context_id) = (i.room_id, i.context_id)
 WHERE l.event_id = $1 AND l.room_id = $2
 ORDER BY latest.seq DESC LIMIT 1;

-- name: stop_pulls
-- Stop the follow-ups of the pull requests that agent $1 has pushed from the context $2.
UPDATE bridge_pulls SET stopped_at = statement_timestamp() WHERE ghost = $1 AND context_id = $2
RETURNING pull, number;

-- name: read_reply
SELECT body FROM bridge_room_notices WHERE notice_id = $1;

-- name: make_bare
-- The stop $1 has found nothing, so it goes on to the background work of all the room's agents.
UPDATE bridge_room_notices SET kind = 'nothing_to_cancel', any_agent = true WHERE notice_id = $1;

-- name: add_notice
INSERT INTO bridge_room_notices (notice_id, kind, room_id, ghost, sender, reply_to, thread_root, body)
VALUES ($1, $2, $3, $4, $5, $6, $7, $8) ON CONFLICT DO NOTHING;
