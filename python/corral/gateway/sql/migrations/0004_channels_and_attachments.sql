-- Channels are scoped by client. A conversation from before this migration used its context id as
-- the channel, and keeps it for the client that started it. These rows outlive their tasks.
CREATE TABLE unscoped_channels (
  agent      TEXT NOT NULL,
  context_id TEXT NOT NULL,
  client     TEXT NOT NULL,
  PRIMARY KEY (agent, context_id)
) STRICT, WITHOUT ROWID;

INSERT INTO unscoped_channels (agent, context_id, client)
SELECT agent, context_id, client FROM tasks
WHERE id IN (SELECT min(id) FROM tasks GROUP BY agent, context_id);

-- Empty for older tasks, which finish in the channel that they started in.
ALTER TABLE tasks ADD COLUMN channel TEXT NOT NULL DEFAULT '';

-- These three belong to the current state and are reset by every transition.
ALTER TABLE tasks ADD COLUMN partial TEXT NOT NULL DEFAULT '';
ALTER TABLE tasks ADD COLUMN approval TEXT NOT NULL DEFAULT '';
ALTER TABLE tasks ADD COLUMN expires_at_ms INTEGER;

-- The approval request that a user's message answers.
ALTER TABLE messages ADD COLUMN approval TEXT NOT NULL DEFAULT '';

-- All attachments of one message, in the format of the stream field `corral_attachments`.
CREATE TABLE attachments (
  message INTEGER PRIMARY KEY REFERENCES messages (id),
  items   BLOB NOT NULL
) STRICT;

CREATE INDEX tasks_by_update ON tasks (client, agent, changed_at_ms, id);
CREATE INDEX expiring_approvals ON tasks (expires_at_ms) WHERE expires_at_ms IS NOT NULL;
