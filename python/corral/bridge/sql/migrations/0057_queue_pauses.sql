-- oldest: 1
-- A shared fault pauses the waiting issue tasks of an agent or a project. An older bridge starts them.
CREATE TABLE bridge_queue_pauses (
    pause_id  text        PRIMARY KEY,
    ghost     text        NOT NULL,
    project   text,
    cause     text        NOT NULL,
    detail    text        NOT NULL,
    holders   text[]      NOT NULL,
    since     timestamptz NOT NULL DEFAULT statement_timestamp(),
    resets_at timestamptz,
    due_at    timestamptz NOT NULL,
    met_by    text[]      NOT NULL,
    tries     integer     NOT NULL,
    told      text[]      NOT NULL DEFAULT '{}'
);
CREATE UNIQUE INDEX bridge_queue_pauses_scope ON bridge_queue_pauses (ghost, coalesce(project, ''));

ALTER TABLE bridge_issues
    ADD COLUMN worked_at timestamptz,
    ADD COLUMN setback text,
    ADD COLUMN last_cause text,
    ADD COLUMN last_failed_at timestamptz,
    ADD COLUMN strikes integer NOT NULL DEFAULT 0;
