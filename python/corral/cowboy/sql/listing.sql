-- Turns as rows of `corral messages`. See corral.core.diagnosis.listing.

-- name: requests
-- The gateway gives an entry 32 hex digits as its thread and as its message id. Late output, of
-- stream epoch 0, has only the thread.
WITH marked AS (
  SELECT *, coalesce(length(thread) = 32 AND CAST(thread AS TEXT) NOT GLOB '*[^0-9a-f]*'
                     AND (incarnation = 0 OR length(message_id) = 32
                          AND CAST(message_id AS TEXT) NOT GLOB '*[^0-9a-f]*'),
                     0) AS of_task
  FROM turns WHERE kind = 'message'
), requests AS (
  SELECT id AS position, turn_id AS id, received_at_ms AS at_ms, terminal_at_ms AS ended_ms,
         NULL AS expires_ms, iif(incarnation = 0, 'late', iif(of_task, 'a2a', 'redis')) AS origin,
         sender, channel AS room,
         :name AS agent,
         CASE
           WHEN state = 'held' THEN 'held'
           WHEN terminal_at_ms IS NULL THEN CASE
             WHEN coalesce(started_at_ms, received_at_ms) < :now_ms - :overdue_ms
               AND id NOT IN (SELECT value FROM json_each(:active)) THEN 'stuck'
             WHEN received_at_ms < :now_ms - :stalled_ms AND source_id IN (
               SELECT id FROM sources WHERE name IN (SELECT value FROM json_each(:blocked)))
               THEN 'stuck'
             WHEN id IN (SELECT value FROM json_each(:queued)) THEN 'queued'
             WHEN started_at_ms IS NOT NULL THEN 'running'
             WHEN state = 'dispatched' AND received_at_ms < :now_ms - :stalled_ms THEN 'stuck'
             ELSE 'queued'
           END
           WHEN outcome IN ('completed', 'input_required') THEN 'answered'
           WHEN outcome IN ('interrupted', 'poisoned', 'reply_lost') THEN 'unknown'
           WHEN outcome IN ('cancelled', 'abandoned') THEN 'cancelled'
           WHEN outcome = 'audio_not_understood' AND EXISTS (
             SELECT 1 FROM turn_extras WHERE turn = marked.id AND name = 'transcriber') THEN 'failed'
           WHEN outcome IN ('content_too_large', 'metadata_invalid', 'kind_unknown',
                            'attachments_invalid', 'approval_expired', 'not_steered',
                            'audio_not_understood') THEN 'refused'
           WHEN outcome = 'empty' THEN 'skipped'
           ELSE 'failed'
         END AS state,
         coalesce(outcome, state) AS reason, NULL AS event_id,
         iif(slot = 'notice', detail, NULL) AS cause,
         iif(of_task AND incarnation > 0, thread, NULL) AS task_id
  FROM marked
  WHERE NOT (of_task AND source_id IN (
    SELECT id FROM sources WHERE :name || '.' || name IN (SELECT value FROM json_each(:skip))))
)

-- name: extent
SELECT coalesce((SELECT max(id) FROM turns), 0),
       (SELECT min(id) FROM turns INDEXED BY turns_open WHERE closed = 0);

-- name: time_of_row
SELECT received_at_ms FROM turns WHERE id >= ? ORDER BY id LIMIT 1;
