-- oldest: 4
-- The outcome of a failed task whose text is a notice from cowboy or the gateway, not the agent's.
ALTER TABLE tasks ADD COLUMN notice TEXT NOT NULL DEFAULT '';
