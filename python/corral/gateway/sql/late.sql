-- Tasks that the agent started: see corral.gateway.late.

-- name: followed
-- The task that the output follows, with the message that started it.
SELECT t.*, (SELECT message_id FROM messages WHERE task = t.id ORDER BY id LIMIT 1) AS first_message
FROM tasks t WHERE task_id = :task_id AND agent = :agent;

-- name: insert
-- The sequence follows the clock, so that it also passes a client's cursor after a restore.
INSERT INTO late_tasks (sequence, task, follows_task, follows_message, after_reply)
VALUES (max(:now_ms, coalesce((SELECT max(sequence) + 1 FROM late_tasks), 0)),
        :task, :follows_task, :follows_message, :after_reply);

-- name: list
SELECT l.*, t.task_id, t.context_id, t.state, t.changed_at_ms,
       (SELECT user FROM messages WHERE task = t.id ORDER BY id LIMIT 1) AS user
FROM late_tasks l CROSS JOIN tasks t ON t.id = l.task
WHERE l.sequence > :after AND t.client = :client AND t.agent = :agent AND NOT t.cleared
ORDER BY l.sequence LIMIT :count;
