-- What the open jobs wait for, and the notices about it. A query is `slots` from
-- sql/slots.sql, then `waits`, then another statement.

-- name: waits
-- $1 whether order is per conversation, $2 the limit on all slots, $3 that on one agent's
causes AS (
    SELECT d.*, coalesce(moved_to, room_id) AS room, CASE
        WHEN wait_cause = 'offline' THEN coalesce(
            (SELECT CASE kind WHEN 'cancel' THEN 'cancel' ELSE 'answer' END
               FROM bridge_delegation_controls
              WHERE job_id = d.job_id AND terminal_at IS NULL AND kind IN ('cancel', 'continuation')
                AND (d.attempts > d.never_left OR d.task_id IS NOT NULL)
              ORDER BY kind LIMIT 1),
            'offline')
        WHEN wait_cause IS NOT NULL OR state <> 'pending' OR lease_owner IS NOT NULL THEN wait_cause
        WHEN bridge_is_offline(coalesce(moved_to, room_id), ghost) THEN 'offline'
        WHEN EXISTS (SELECT FROM bridge_delegations AS older
                      WHERE older.terminal_at IS NULL AND older.seq < d.seq
                        AND (older.room_id = d.room_id OR older.moved_to = d.room_id)
                        AND bridge_queues_behind(d, older)
                        AND (NOT $1::boolean
                             OR (older.ghost, bridge_context_thread(older.context_key))
                                = (d.ghost, bridge_context_thread(d.context_key)))) THEN 'earlier'
        WHEN (SELECT count(*) FROM slots WHERE kind <> 'stalled' OR ghost = d.ghost) >= $2::bigint
          OR (SELECT count(*) FROM slots WHERE ghost = d.ghost) >= $3::bigint THEN coalesce(
            (SELECT min(slots.wait_cause) FROM slots
              WHERE ghost = d.ghost AND slots.wait_cause IN ('agent', 'questions', 'restart')),
            'workers')
        END AS waits_for
      FROM bridge_delegations AS d WHERE terminal_at IS NULL
), waits AS (
    -- A turn gets one notice for each cause. An outage before it and one during it are two.
    SELECT *, extract(epoch FROM statement_timestamp() - created_at)::float8 AS age_s,
           extract(epoch FROM statement_timestamp() - waiting_since)::float8 AS waited_s,
           concat_ws('-', 'delayed', job_id, input_generation, CASE
               WHEN waits_for IN ('workers', 'full', 'busy') THEN 'busy'
               WHEN waits_for = 'offline' AND task_id IS NULL THEN 'unsent'
               ELSE waits_for END) AS notice_id
      FROM causes
)

-- name: announce
-- Queue a notice for each wait of $4 seconds, or of $5 if every request passes through it. At most
-- $6 are unsent at any time. Those about an offline agent are due at once.
INSERT INTO bridge_room_notices (notice_id, kind, room_id, ghost, sender, reply_to, thread_root)
SELECT notice_id, 'delayed', room, ghost, sender,
       CASE WHEN origin = 'message' AND moved_to IS NULL THEN event_id END,
       CASE WHEN moved_to IS NULL THEN thread_root END
  FROM waits
 WHERE CASE waits_for
           WHEN 'cancel' THEN true
           WHEN 'answer' THEN true
           WHEN 'offline' THEN origin = 'message' AND state <> 'awaiting_input'
           WHEN 'earlier' THEN false
           WHEN 'automatic_retry' THEN false
           WHEN 'behind_failure' THEN false
           WHEN 'reconnect' THEN false
           ELSE origin = 'message' AND waits_for IS NOT NULL AND coalesce(waited_s, age_s)
                >= CASE WHEN wait_cause IN ('delivery', 'inbox') THEN $5::float8 ELSE $4::float8 END
       END
   AND NOT EXISTS (SELECT FROM bridge_room_notices AS n WHERE n.notice_id = waits.notice_id)
 ORDER BY waits_for NOT IN ('offline', 'cancel', 'answer'), seq
 LIMIT greatest(0, $6::bigint - (SELECT count(*) FROM bridge_room_notices
                                  WHERE done_at IS NULL AND kind = 'delayed'))
ON CONFLICT DO NOTHING;

-- name: find
-- The wait of the notice $4, unless it has ended.
SELECT waits_for, wait_cause, wait_limit_s - waited_s AS left_s, age_s,
       task_id IS NOT NULL OR attempts > never_left AS was_sent
  FROM waits WHERE job_id = split_part($4, '-', 2) AND notice_id = $4;

-- name: room_status
-- Only a task that its agent has accepted, and that waits for nothing, has no cause.
SELECT ghost, state, step, age_s, context_key, task_cost, has_unpriced, is_guess,
       extract(epoch FROM retry_at - statement_timestamp())::float8 AS retry_in_s,
       CASE WHEN state = 'a2a_prepared' AND attempts > never_left
                 AND coalesce(waits_for, 'full') = 'full' THEN 'response'
            WHEN waits_for IS NOT NULL THEN waits_for
            WHEN state = 'a2a_prepared' OR state = 'pending' AND error_code IS NOT NULL THEN 'retry'
            WHEN state = 'awaiting_task' AND held THEN 'operator'
            WHEN state = 'awaiting_task' AND error_code = 'task_not_started' THEN 'delivery'
       END AS waits_for,
       CASE WHEN origin IN ('message', 'late') AND sender <> '' THEN sender
            WHEN origin = 'pull' THEN 'pull request ' || origin_name
            WHEN origin = 'label' THEN 'issue ' || origin_name
            ELSE origin || ' ' || origin_name END AS sender
  FROM waits LEFT JOIN LATERAL (
           SELECT t.cost AS task_cost, has_unpriced, is_guess FROM bridge_task_costs AS t
            WHERE (t.ghost, t.task) = (waits.ghost, coalesce(cost_task, caused_by, retry_of, job_id))
       ) AS total ON true
 WHERE room = $4 ORDER BY coalesce(request_seq, seq);
