-- oldest: 1
-- What may answer a job's latest question, and edits of commands.
ALTER TABLE bridge_delegations
    ADD COLUMN asks_approval boolean NOT NULL DEFAULT false,  -- it is known to ask for a tool
    ADD COLUMN choices       text[]  NOT NULL DEFAULT '{}';  -- digests of the options that it lists
ALTER TABLE bridge_schedules ADD COLUMN edited_ms bigint;  -- of the latest edit of its message
CREATE INDEX bridge_room_notices_by_message ON bridge_room_notices (reply_to)
    WHERE reply_to IS NOT NULL;
