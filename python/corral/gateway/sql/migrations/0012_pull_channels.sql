-- oldest: 4
-- The channels that have had a pull request's event. These rows outlive their tasks.
CREATE TABLE pull_channels (
  agent      TEXT    NOT NULL,
  channel    TEXT    NOT NULL,
  client     TEXT    NOT NULL,
  context_id TEXT    NOT NULL,
  at_ms      INTEGER NOT NULL,  -- of its latest event
  PRIMARY KEY (agent, channel)
) STRICT, WITHOUT ROWID;
