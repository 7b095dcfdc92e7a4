-- Tasks as rows of `corral messages`. See corral.core.diagnosis.listing.

-- name: requests
WITH requests AS (
  SELECT id AS position, task_id AS id, created_at_ms AS at_ms,
         iif(state IN ('submitted', 'working', 'input-required'), NULL, changed_at_ms) AS ended_ms,
         iif(state = 'input-required',
             coalesce(expires_at_ms, changed_at_ms + :input_timeout_ms), NULL) AS expires_ms,
         iif(EXISTS (SELECT 1 FROM late_tasks WHERE task = tasks.id), 'late', 'a2a') AS origin,
         coalesce((SELECT nullif(user, '') FROM messages WHERE task = tasks.id ORDER BY id LIMIT 1),
                  client) AS sender,
         context_id AS room, agent,
         CASE
           WHEN state = 'completed' THEN 'answered'
           WHEN state = 'canceled' THEN 'cancelled'
           WHEN state = 'rejected' THEN 'refused'
           WHEN state = 'failed'
             THEN iif(notice IN (SELECT value FROM json_each(:interrupted)), 'unknown', 'failed')
           WHEN notice = 'held' OR task_id IN (SELECT value FROM json_each(:held)) THEN 'held'
           WHEN state = 'input-required' THEN 'question'
           WHEN state = 'submitted' OR agent IN (SELECT value FROM json_each(:blocked))
             THEN iif(changed_at_ms < :now_ms - :stalled_ms, 'stuck',
                      iif(state = 'working' AND phase IN ('', 'started'), 'running', 'queued'))
           WHEN phase IN ('busy', 'questions', 'conversation') THEN 'queued'
           WHEN changed_at_ms < :now_ms - :overdue_ms THEN 'stuck'
           ELSE iif(phase IN ('', 'started'), 'running', 'queued')
         END AS state,
         coalesce(nullif(notice, ''),
                  iif(state = 'working' AND phase NOT IN ('', 'started'), phase, state)) AS reason,
         NULL AS event_id, task_id
  FROM tasks
  WHERE client NOT IN (
    SELECT value FROM json_each(:skip)
    UNION SELECT client FROM tasks WHERE task_id IN (SELECT value FROM json_each(:skip_clients_of)))
)

-- name: version
PRAGMA user_version;

-- name: extent
SELECT coalesce((SELECT max(id) FROM tasks), 0),
       (SELECT min(id) FROM tasks INDEXED BY open_tasks
        WHERE state IN ('submitted', 'working', 'input-required'));

-- name: time_of_row
SELECT created_at_ms FROM tasks WHERE id >= ? ORDER BY id LIMIT 1;
