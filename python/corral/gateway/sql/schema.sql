-- The gateway's current schema. The gateway runs sql/migrations, and never this file. A test checks
-- that both give the same schema. Columns are in their stored order, because rows are read by
-- position. Times are Unix times in milliseconds.

-- An A2A task. corral/gateway/domain.py has its states. Ids outlive the content.
CREATE TABLE tasks (
  -- Identity
  id              INTEGER PRIMARY KEY,
  task_id         TEXT    NOT NULL UNIQUE,  -- as clients see it
  agent           TEXT    NOT NULL,
  client          TEXT    NOT NULL,  -- no other client sees the task
  context_id      TEXT    NOT NULL,

  -- State
  state           TEXT    NOT NULL CHECK (state IN (
    'submitted', 'working', 'input-required', 'completed', 'failed', 'canceled', 'rejected')),
  generation      INTEGER NOT NULL,  -- grows with each transition
  text            TEXT    NOT NULL,  -- content: the state's message
  created_at_ms   INTEGER NOT NULL,
  changed_at_ms   INTEGER NOT NULL,  -- moves forward by the time that the machine sleeps

  -- Retention
  read_at_ms      INTEGER,  -- when a client first got the terminal state
  cleared         INTEGER NOT NULL DEFAULT 0 CHECK (cleared IN (0, 1)),  -- its content is gone

  -- cowboy's channel. Empty for an older task, whose channel is its context id.
  channel         TEXT    NOT NULL DEFAULT '',

  -- These belong to the current state, and every transition resets them.
  partial         TEXT    NOT NULL DEFAULT '',  -- content: the output so far
  approval        TEXT    NOT NULL DEFAULT '',  -- id of the open approval request
  expires_at_ms   INTEGER,  -- of that request

  -- Its newest inbox entry, so that it can be published again if Redis loses it
  published_id    TEXT    NOT NULL DEFAULT '',  -- with both numbers padded, so that it sorts
  published_kind  TEXT    NOT NULL DEFAULT 'message',  -- or 'cancel'
  published_bytes INTEGER NOT NULL DEFAULT 0,

  -- Outcome and cost
  notice          TEXT    NOT NULL DEFAULT '',  -- the outcome, if `text` is not the agent's
  cost_micros     INTEGER NOT NULL DEFAULT 0,  -- as the agent reports it, in millionths
  cost_pending    INTEGER NOT NULL DEFAULT 0,  -- it ended during its turn, whose cost is to come

  -- Its turn, as cowboy reports it
  phase           TEXT    NOT NULL DEFAULT '',  -- what it waits for, or 'started'
  since_ms        INTEGER NOT NULL DEFAULT 0,  -- when the turn started, or last reported progress
  -- 'requested' after a timeout, until cowboy confirms with 'started' or 'not_started'
  stop            TEXT    NOT NULL DEFAULT '',
  actions         TEXT    NOT NULL DEFAULT '',  -- content: the tool calls of a stopped turn
  facts           TEXT    NOT NULL DEFAULT '',  -- content: the notice or progress, as JSON
  task_cost       TEXT    NOT NULL DEFAULT ''  -- the greatest total that was reported, as JSON
) STRICT;
CREATE INDEX tasks_of_context ON tasks (client, agent, context_id, id);
CREATE INDEX open_tasks ON tasks (client)
  WHERE state IN ('submitted', 'working', 'input-required');
CREATE INDEX ended_tasks ON tasks (changed_at_ms)
  WHERE state NOT IN ('submitted', 'working', 'input-required');
CREATE INDEX tasks_to_clear ON tasks (read_at_ms) WHERE read_at_ms IS NOT NULL AND cleared = 0;
CREATE INDEX open_by_age ON tasks (changed_at_ms)
  WHERE state IN ('submitted', 'working', 'input-required');
CREATE INDEX tasks_by_update ON tasks (client, agent, changed_at_ms, id);
CREATE INDEX expiring_approvals ON tasks (expires_at_ms) WHERE expires_at_ms IS NOT NULL;

-- A task's history.
CREATE TABLE messages (
  -- Identity
  id          INTEGER PRIMARY KEY,
  task        INTEGER NOT NULL REFERENCES tasks (id),
  client      TEXT    NOT NULL,
  role        TEXT    NOT NULL CHECK (role IN ('user', 'agent')),
  message_id  TEXT    NOT NULL,
  fingerprint BLOB    NOT NULL CHECK (length(fingerprint) = 32),  -- tells a repeat from a conflict

  -- What was sent
  text        TEXT    NOT NULL,  -- content
  user        TEXT    NOT NULL,  -- for whom the client sent it
  traceparent TEXT    NOT NULL,
  at_ms       INTEGER NOT NULL,
  approval    TEXT    NOT NULL DEFAULT '',  -- the approval request that it answers
  chat        TEXT    NOT NULL DEFAULT ''  -- the inbox field `corral_chat`
) STRICT;
CREATE UNIQUE INDEX message_once ON messages (client, message_id) WHERE role = 'user';
CREATE INDEX messages_of_task ON messages (task, id);

-- All attachments of one message, in the format of the stream field `corral_attachments`.
CREATE TABLE attachments (
  message INTEGER PRIMARY KEY REFERENCES messages (id),
  items   BLOB NOT NULL
) STRICT;

-- What is still to be published to the agent's inbox, in order. `taken`: it was possibly sent.
CREATE TABLE deliveries (
  id      INTEGER PRIMARY KEY,
  task    INTEGER NOT NULL REFERENCES tasks (id),
  kind    TEXT    NOT NULL CHECK (kind IN ('message', 'cancel')),
  message INTEGER REFERENCES messages (id),
  taken   INTEGER NOT NULL DEFAULT 0 CHECK (taken IN (0, 1)),
  CHECK ((kind = 'message') = (message IS NOT NULL))
) STRICT;
CREATE INDEX deliveries_of_task ON deliveries (task);

-- The outbox entries that were read, so that each counts once.
CREATE TABLE answers (
  agent     TEXT    NOT NULL,
  outbox_id TEXT    NOT NULL,
  at_ms     INTEGER NOT NULL,
  PRIMARY KEY (agent, outbox_id)
) STRICT, WITHOUT ROWID;
CREATE INDEX answers_by_age ON answers (at_ms);

-- Replies that came after their task had ended. They are recorded, and not shown.
CREATE TABLE late (
  id    INTEGER PRIMARY KEY,
  task  INTEGER NOT NULL REFERENCES tasks (id),
  state TEXT    NOT NULL,
  at_ms INTEGER NOT NULL
) STRICT;
CREATE INDEX late_of_task ON late (task);

-- Tasks that the agent started, in the order in which a client's cursor passes them.
CREATE TABLE late_tasks (
  sequence        INTEGER PRIMARY KEY,
  task            INTEGER NOT NULL UNIQUE REFERENCES tasks (id) ON DELETE CASCADE,
  follows_task    TEXT    NOT NULL,
  follows_message TEXT    NOT NULL,  -- the message that started that task
  after_reply     INTEGER NOT NULL   -- that task had ended
) STRICT;

-- Conversations from before channels were scoped by client. Each keeps its context id as its
-- channel, for the client that started it. These rows outlive their tasks.
CREATE TABLE unscoped_channels (
  agent      TEXT NOT NULL,
  context_id TEXT NOT NULL,
  client     TEXT NOT NULL,
  PRIMARY KEY (agent, context_id)
) STRICT, WITHOUT ROWID;

-- The channels that have had a pull request's event. These rows outlive their tasks.
CREATE TABLE pull_channels (
  agent      TEXT    NOT NULL,
  channel    TEXT    NOT NULL,
  client     TEXT    NOT NULL,
  context_id TEXT    NOT NULL,
  at_ms      INTEGER NOT NULL,  -- of its latest event
  PRIMARY KEY (agent, channel)
) STRICT, WITHOUT ROWID;
