-- oldest: 4
-- The inbox field `corral_chat` of a user's message.
ALTER TABLE messages ADD COLUMN chat TEXT NOT NULL DEFAULT '';

-- The task has ended while its turn was running, so that turn's cost is still to come.
ALTER TABLE tasks ADD COLUMN cost_pending INTEGER NOT NULL DEFAULT 0;
