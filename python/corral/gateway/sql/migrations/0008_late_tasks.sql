-- oldest: 4
-- Tasks that the agent started, in the order in which a client's cursor passes them.
CREATE TABLE late_tasks (
  sequence        INTEGER PRIMARY KEY,
  task            INTEGER NOT NULL UNIQUE REFERENCES tasks (id) ON DELETE CASCADE,
  follows_task    TEXT    NOT NULL,
  follows_message TEXT    NOT NULL,  -- the message that started that task
  after_reply     INTEGER NOT NULL   -- that task had ended
) STRICT;
