-- oldest: 4
-- Of a `working` task: what its published message waits for, or 'started'. Empty for older tasks.
ALTER TABLE tasks ADD COLUMN phase TEXT NOT NULL DEFAULT '';

-- When its turn started. Like `changed_at_ms`, it moves forward by the time that the machine sleeps.
ALTER TABLE tasks ADD COLUMN since_ms INTEGER NOT NULL DEFAULT 0;

-- 'requested': the task has timed out, and waits for cowboy to confirm the cancellation.
-- Of a task that was stopped: 'started' or 'not_started', and the list of its tool calls.
ALTER TABLE tasks ADD COLUMN stop TEXT NOT NULL DEFAULT '';
ALTER TABLE tasks ADD COLUMN actions TEXT NOT NULL DEFAULT '';
