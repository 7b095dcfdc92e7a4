-- oldest: 1
-- What a notice needs to find the background work that its command means.
ALTER TABLE bridge_room_notices
    ADD COLUMN context_key text,  -- the conversation that its message would continue
    ADD COLUMN any_agent   boolean NOT NULL DEFAULT false;  -- its message named none of several
