-- name: message_of
SELECT m.fingerprint, t.task_id FROM messages m JOIN tasks t ON t.id = m.task
WHERE m.client = :client AND m.message_id = :message_id AND m.role = 'user';

-- name: count_open
SELECT count(*) AS open FROM tasks INDEXED BY open_tasks
WHERE client = :client AND agent = :agent AND state IN ('submitted', 'working', 'input-required');

-- The range of row ids is an upper bound on the count, so this usually reads only two rows.
-- name: is_full
SELECT CASE
  WHEN (SELECT max(id) FROM tasks) - (SELECT min(id) FROM tasks) + 1 < :tasks_max THEN 0
  ELSE (SELECT count(*) FROM tasks) >= :tasks_max
END AS full;

-- name: task
SELECT * FROM tasks WHERE task_id = :task_id;

-- A late task's hidden message has no client. `attachments` is NULL where they exceed :inline_max_bytes.
-- name: messages
SELECT m.message_id, m.role, m.text, m.at_ms,
       CASE WHEN a.message IS NULL THEN x''
            WHEN length(a.items) <= :inline_max_bytes THEN a.items END AS attachments
FROM messages m LEFT JOIN attachments a ON a.message = m.id
WHERE m.task = :task AND m.client <> '' ORDER BY m.id;

-- name: attachments
SELECT a.items FROM messages m JOIN attachments a ON a.message = m.id
WHERE m.task = :task AND m.role = :role AND m.message_id = :message_id;

-- name: unscoped_channel
SELECT 1 FROM unscoped_channels
WHERE agent = :agent AND context_id = :context_id AND client = :client;

-- name: insert_task
INSERT INTO tasks (task_id, agent, client, context_id, channel, state, generation, text,
                   created_at_ms, changed_at_ms)
VALUES (:task_id, :agent, :client, :context_id, :channel, 'submitted', 1, '', :now_ms, :now_ms);

-- name: insert_message
INSERT INTO messages (task, client, role, message_id, fingerprint, text, user, traceparent,
                      approval, at_ms, chat)
VALUES (:task, :client, :role, :message_id, :fingerprint, :text, :user, :traceparent,
        :approval, :now_ms, :chat);

-- name: insert_attachments
INSERT INTO attachments (message, items) VALUES (:message, :items);

-- name: insert_delivery
INSERT INTO deliveries (task, kind, message) VALUES (:task, :kind, :message);

-- name: move
UPDATE tasks SET state = :to, generation = generation + 1, text = :text, changed_at_ms = :now_ms,
                 notice = :notice, partial = '', approval = '', expires_at_ms = NULL, phase = :phase,
                 since_ms = iif(:phase = 'started', :now_ms, since_ms), stop = '',
                 facts = ''
WHERE id = :task AND state = :from AND generation = :generation;

-- Another reason to wait does not renew the timeout.
-- name: change_wait
UPDATE tasks SET phase = :phase, generation = generation + 1 WHERE id = :task;

-- name: request_stop
UPDATE tasks SET stop = 'requested', changed_at_ms = :now_ms WHERE id = :task;

-- name: record_stop
UPDATE tasks SET stop = :stop, actions = iif(cleared, '', :actions),
                 facts = iif(state = 'canceled' AND NOT cleared, :facts, facts)
WHERE id = :task;

-- name: describe_state
UPDATE tasks SET partial = :partial, approval = :approval, expires_at_ms = :expires_at_ms, facts = :facts
WHERE id = :task;

-- name: add_cost
UPDATE tasks SET cost_micros = min(cost_micros + :cost_micros, 1 << 60), cost_pending = 0
WHERE id = :task;

-- name: record_task_cost
UPDATE tasks SET task_cost = :task_cost WHERE id = :task;

-- name: expect_cost
UPDATE tasks SET cost_pending = 1 WHERE id = :task;

-- name: insert_late
INSERT INTO late (task, state, at_ms) VALUES (:task, :state, :now_ms);

-- `follow_up`: the task has an earlier message.
-- name: deliveries
SELECT d.id, d.kind, d.taken, t.channel,
       coalesce(length(CAST(m.text AS BLOB)), 0) + coalesce(length(a.items), 0) AS bytes,
       EXISTS (SELECT 1 FROM messages WHERE task = d.task AND id < d.message) AS follow_up
FROM deliveries d CROSS JOIN tasks t ON t.id = d.task LEFT JOIN messages m ON m.id = d.message
  LEFT JOIN attachments a ON a.message = d.message
WHERE t.agent = :agent AND d.taken = :taken ORDER BY d.id;

-- name: delivery
SELECT d.id, d.kind, t.task_id, m.message_id, m.text, m.user, m.traceparent, m.approval, m.chat
FROM deliveries d JOIN tasks t ON t.id = d.task LEFT JOIN messages m ON m.id = d.message
WHERE d.id = :delivery;

-- name: unanswered_bytes
SELECT coalesce(sum(published_bytes), 0) AS bytes FROM tasks INDEXED BY open_tasks
WHERE state IN ('submitted', 'working', 'input-required') AND state = 'working' AND agent = :agent;

-- name: record_entry
UPDATE tasks SET published_id = :entry_id, published_kind = :kind, published_bytes = :bytes
WHERE id = :task;

-- name: requeue_messages
INSERT INTO deliveries (task, kind, message, taken)
SELECT t.id, 'message', m.id, 1 FROM tasks t INDEXED BY open_tasks
JOIN messages m ON m.id = (SELECT max(id) FROM messages WHERE task = t.id AND role = 'user')
WHERE t.state IN ('submitted', 'working', 'input-required') AND t.state = 'working'
  AND t.agent = :agent AND (t.published_id > :last_id OR :last_id = '') AND m.at_ms >= :since_ms
  AND NOT EXISTS (SELECT 1 FROM deliveries WHERE task = t.id)
ORDER BY t.published_id, t.id;

-- name: requeue_cancels
INSERT INTO deliveries (task, kind, message, taken)
SELECT id, 'cancel', NULL, 1 FROM tasks t INDEXED BY ended_tasks
WHERE state NOT IN ('submitted', 'working', 'input-required') AND changed_at_ms >= :since_ms
  AND agent = :agent AND published_kind = 'cancel' AND published_id > :last_id
  AND NOT EXISTS (SELECT 1 FROM deliveries WHERE task = t.id);

-- name: taken
SELECT t.client, t.task_id, m.message_id
FROM deliveries d JOIN tasks t ON t.id = d.task LEFT JOIN messages m ON m.id = d.message
WHERE t.agent = :agent AND d.taken = 1;

-- name: newest_message
SELECT client, message_id, user FROM messages
WHERE task = :task AND role = 'user' ORDER BY id DESC LIMIT 1;

-- name: insert_answer
INSERT INTO answers (agent, outbox_id, at_ms) VALUES (:agent, :outbox_id, :now_ms)
ON CONFLICT DO NOTHING;

-- name: answer
SELECT at_ms FROM answers WHERE agent = :agent AND outbox_id = :outbox_id;

-- name: delete_answer
DELETE FROM answers WHERE agent = :agent AND outbox_id = :outbox_id;

-- name: delete_delivery
DELETE FROM deliveries WHERE id = :delivery;

-- name: any_delivery
SELECT id FROM deliveries LIMIT 1;

-- name: take_delivery
UPDATE deliveries SET taken = 1 WHERE id = :delivery;

-- name: delete_untaken
DELETE FROM deliveries WHERE task = :task AND kind = 'message' AND taken = 0;

-- Most recently updated first.
-- name: list_tasks
SELECT * FROM tasks
WHERE client = :client AND agent = :agent AND (changed_at_ms, id) < (:before_ms, :before_id)
  AND (:context_id IS NULL OR context_id = :context_id)
  AND (:state IS NULL OR :state = iif(state = 'working' AND phase NOT IN ('', 'started'), 'submitted', state))
  AND changed_at_ms >= :since_ms
ORDER BY changed_at_ms DESC, id DESC LIMIT :count;

-- name: count_tasks
SELECT count(*) AS total FROM tasks
WHERE client = :client AND agent = :agent
  AND (:context_id IS NULL OR context_id = :context_id)
  AND (:state IS NULL OR :state = iif(state = 'working' AND phase NOT IN ('', 'started'), 'submitted', state))
  AND changed_at_ms >= :since_ms;
