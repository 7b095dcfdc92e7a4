-- oldest: 1
-- When an issue task was handed over, in Unix seconds of the forge's clock. 0: unknown.
ALTER TABLE bridge_issues ADD COLUMN handed_over_s bigint NOT NULL DEFAULT 0;
-- How old the message of an `!issue` was when its notice was stored.
ALTER TABLE bridge_room_notices ADD COLUMN command_age_s float8 NOT NULL DEFAULT 0;
