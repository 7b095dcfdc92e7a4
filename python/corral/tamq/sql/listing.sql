-- Messages as rows of `corral messages`. See corral.core.diagnosis.listing.

-- name: requests
WITH requests AS (
  SELECT id AS position, id || '-' || lower(hex(token)) AS id, admitted_at_ms AS at_ms,
         terminal_at_ms AS ended_ms, NULL AS expires_ms, 'tamq' AS origin, sender_repo AS sender,
         NULL AS room, target_repo AS agent,
         CASE
           WHEN state = 'failed' THEN 'failed'
           WHEN terminal_at_ms IS NOT NULL THEN 'answered'
           WHEN admitted_at_ms < :now_ms - :overdue_ms THEN 'stuck'
           WHEN waiting_reason = :endpoint_gone AND waiting_since_ms < :now_ms - :stalled_ms
             THEN 'stuck'
           ELSE iif(state = 'pending', 'queued', 'running')
         END AS state,
         CASE state
           WHEN 'failed' THEN coalesce(last_failure_reason, state)
           WHEN 'pending' THEN coalesce(waiting_reason, state)
           ELSE state
         END AS reason,
         NULL AS event_id, NULL AS task_id
  FROM messages WHERE client_id NOT IN (SELECT value FROM json_each(:skip))
)

-- name: extent
SELECT coalesce((SELECT max(id) FROM messages), 0),
       (SELECT min(id) FROM messages WHERE terminal_at_ms IS NULL);

-- name: time_of_row
SELECT admitted_at_ms FROM messages WHERE id >= ? ORDER BY id LIMIT 1;

-- name: counts
SELECT count(*) FILTER (WHERE state = 'pending') AS pending,
       count(*) FILTER (WHERE state = 'awaiting_ack') AS awaiting_ack,
       (SELECT count(*) FROM messages WHERE state = 'failed') AS failed
FROM messages WHERE terminal_at_ms IS NULL;
