-- An agent's background work. The ledger knows only where to ask for it.

-- name: conversations
-- The conversations of room $1 that may have some, newest first. A runner keeps such work for a week
-- at most. `key` is that of the first job, and `had_guest` means that it began as a direct chat.
WITH recent AS (
    SELECT ghost, context_id, max(seq) AS seq, min(created_at) AS began_at,
           (array_agg(coalesce(context_key, room_id) ORDER BY seq))[1] AS key,
           bool_or(origin <> 'late' AND split_part(context_key, E'\n', 2) = job_id
                   OR bridge_is_forge_work(origin) OR bridge_task_context(context_key) IS NOT NULL) IS TRUE
               AS is_isolated,
           bool_or(issue IS NOT NULL) AS is_issue_task
      FROM bridge_delegations
     WHERE coalesce(moved_to, room_id) = $1 AND context_id IS NOT NULL
       AND created_at > statement_timestamp() - interval '8 days'
     GROUP BY ghost, context_id
)
SELECT ghost, context_id, split_part(key, E'\n', 1) AS key, is_isolated,
       EXISTS (SELECT FROM bridge_room_notices AS n
                WHERE n.room_id = $1 AND n.ghost = recent.ghost AND n.kind = 'guest'
                  AND n.created_at > began_at) AS had_guest,
       is_issue_task
  FROM recent ORDER BY seq DESC;

-- name: last_reply
-- The latest thing that sender $2 was waiting for in room $1 when the notice $3 was queued: the end
-- of a request, or the reply to a stop.
WITH stop AS (SELECT seq, created_at, reply_to FROM bridge_room_notices WHERE notice_id = $3)
SELECT ghost, event_id, posted_at, posted_at > (SELECT created_at FROM stop) AS is_later FROM (
    SELECT ghost, coalesce(edit_event_id, primary_event_id, notice_event_id) AS event_id,
           terminal_at AS posted_at
      FROM bridge_delegations AS d, stop
     WHERE coalesce(moved_to, room_id) = $1 AND sender = $2 AND origin = 'message'
       AND NOT is_command AND d.created_at < stop.created_at
       AND (attempts > 0 AND terminal_at IS NOT NULL OR state = 'reply_pending')
    UNION ALL
    SELECT ghost, event_id, done_at
      FROM bridge_room_notices AS n, stop
     WHERE room_id = $1 AND sender = $2 AND kind = 'nothing_to_cancel' AND n.seq < stop.seq
       AND n.reply_to <> stop.reply_to
) AS awaited ORDER BY posted_at DESC NULLS FIRST LIMIT 1;

-- name: queue_stop
INSERT INTO bridge_room_notices (notice_id, kind, room_id, ghost, sender, thread_root, context_key, first_job)
VALUES ($1, $2, $3, $4, $5, $6, $7, $8) ON CONFLICT DO NOTHING;

-- name: report_silence
-- Post the text $2 once, while the notice $1 goes on trying.
INSERT INTO bridge_room_notices (notice_id, kind, room_id, ghost, sender, thread_root, body)
SELECT notice_id || '-silent', kind, room_id, ghost, sender, thread_root, $2
  FROM bridge_room_notices WHERE notice_id = $1
ON CONFLICT DO NOTHING;

-- name: owners
-- Who may have such work or a followed pull request, with which agent and where.
SELECT sender, room_id, ghost, max(seq) AS seq FROM (
    SELECT sender, coalesce(moved_to, room_id) AS room_id, ghost, seq FROM bridge_delegations
     WHERE context_id IS NOT NULL AND created_at > statement_timestamp() - interval '8 days'
    UNION ALL
    SELECT owner, room_id, ghost, task_seq FROM bridge_pulls
) AS known WHERE starts_with(sender, '@') GROUP BY 1, 2, 3;

-- name: count_turns
-- The $3 turns that agent $1 has started by itself are runs of their owner $2.
INSERT INTO bridge_usage AS u
VALUES (date_bin('15 minutes', statement_timestamp(), 'epoch'), $1, $2, true, $3, 0, 0)
ON CONFLICT (starts_at, ghost, payer, unprompted) DO UPDATE SET runs = u.runs + $3;
