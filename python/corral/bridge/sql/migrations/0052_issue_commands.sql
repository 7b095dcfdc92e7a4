-- oldest: 1
-- The notice that replies to `!issue` holds the command until the agent has looked its issues up.
ALTER TABLE bridge_room_notices
    ADD COLUMN command text,
    ADD COLUMN plain boolean NOT NULL DEFAULT false;
