-- oldest: 4
-- What the agent reports to have spent on the task, in millionths of its currency.
ALTER TABLE tasks ADD COLUMN cost_micros INTEGER NOT NULL DEFAULT 0;
