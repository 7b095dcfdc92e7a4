-- oldest: 1
-- What `!retry` and a stop need to know about a person's other messages. None of it is content.
ALTER TABLE bridge_delegations
    ADD COLUMN is_command   boolean NOT NULL DEFAULT false,
    ADD COLUMN separate     boolean NOT NULL DEFAULT false,  -- it has `corral.separate`
    ADD COLUMN failed_early boolean NOT NULL DEFAULT false,  -- before doing any work
    ADD COLUMN withdrawn_by text,    -- the notice of the stop that took it from the queue
    ADD COLUMN retry_events text[];  -- the messages that this retry repeats
ALTER TABLE bridge_schedules ADD COLUMN retry_with text[];  -- the follow-ups of retry_job
ALTER TABLE bridge_room_notices
    ADD COLUMN named_jobs text[];  -- their messages are read from the room when it is posted
