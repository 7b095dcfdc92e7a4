-- Tasks that the agent started: see corral.gateway.late.

-- name: followed
-- The task that the output follows, with the message that started it.
SELECT t.*, (SELECT message_id FROM messages WHERE task = t.id ORDER BY id LIMIT 1) AS first_message
FROM tasks t WHERE task_id = :task_id AND agent = :agent;

-- name: channel
-- In place of a followed task: whose channel this is, by an earlier event or by its newest task.
SELECT agent, channel, client, context_id, '' AS task_id, '' AS first_message, 'completed' AS state
FROM (SELECT agent, channel, client, context_id FROM pull_channels
      WHERE agent = :agent AND channel = :channel
      UNION ALL
      SELECT * FROM (SELECT agent, :channel, client, context_id FROM tasks
                     WHERE agent = :agent AND iif(channel = '', context_id, channel) = :channel
                     ORDER BY id DESC LIMIT 1))
LIMIT 1;

-- name: no_task
-- In place of a followed task, for a label's event.
SELECT :agent AS agent, '' AS channel, '' AS client, 'labels' AS context_id, '' AS task_id,
       '' AS first_message, 'completed' AS state;

-- name: keep_channel
INSERT INTO pull_channels VALUES (:agent, :channel, :client, :context_id, :now_ms)
ON CONFLICT (agent, channel) DO UPDATE SET at_ms = :now_ms;

-- name: forget_channels
DELETE FROM pull_channels WHERE at_ms <= :before_ms;

-- name: insert
-- The sequence follows the clock, so that it also passes a client's cursor after a restore.
INSERT INTO late_tasks (sequence, task, follows_task, follows_message, after_reply)
VALUES (max(:now_ms, coalesce((SELECT max(sequence) + 1 FROM late_tasks), 0)),
        :task, :follows_task, :follows_message, :after_reply);

-- name: list
SELECT l.*, t.task_id, t.context_id, t.state, t.changed_at_ms, t.facts, t.task_cost,
       iif(t.facts = '', '', substr(t.text, 1, :text_max_chars)) AS text,
       (SELECT user FROM messages WHERE task = t.id ORDER BY id LIMIT 1) AS user
FROM late_tasks l CROSS JOIN tasks t ON t.id = l.task
WHERE l.sequence > :after AND t.agent = :agent AND NOT t.cleared
  AND (t.client = :client OR (t.client = '' AND :with_labels))
ORDER BY l.sequence LIMIT :count;
