-- oldest: 1
-- When a backlog's summary is due. An older bridge sends one once all of its tasks have ended.
ALTER TABLE bridge_issues
    ADD COLUMN first_room_id       text,
    ADD COLUMN first_thread_root   text,
    ADD COLUMN summaries           integer NOT NULL DEFAULT 0,
    ADD COLUMN idle_since          timestamptz,
    ADD COLUMN has_background_work boolean NOT NULL DEFAULT false;

DROP FUNCTION bridge_has_tasks_behind;
