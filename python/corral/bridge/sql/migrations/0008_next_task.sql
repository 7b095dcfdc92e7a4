-- oldest: 1
-- Some servers start a new task for the answer to a question. `task_id` keeps the first one.
ALTER TABLE bridge_delegations ADD COLUMN next_task_id text;
