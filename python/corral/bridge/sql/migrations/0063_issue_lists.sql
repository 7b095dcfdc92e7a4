-- oldest: 1
-- What `!issues` shows and is asked for. An older bridge replies with the whole list.
ALTER TABLE bridge_issues
    ADD COLUMN title      text NOT NULL DEFAULT '',
    ADD COLUMN stopped_by text;
ALTER TABLE bridge_room_notices
    ADD COLUMN selection text,
    ADD COLUMN issue     text;
