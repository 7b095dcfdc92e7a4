-- oldest: 1
-- `!drop`. An older bridge posts its notice's body, which says that it has not finished.
CREATE TABLE bridge_drops (
    notice_id     text    PRIMARY KEY REFERENCES bridge_room_notices ON DELETE CASCADE,
    number        integer NOT NULL,
    project       text    NOT NULL,
    is_confirmed  boolean NOT NULL,
    by_power      boolean NOT NULL,
    task_ids      text[],
    spares_others boolean NOT NULL DEFAULT false,
    asked         text[]  NOT NULL DEFAULT '{}',
    asked_at      timestamptz
);
