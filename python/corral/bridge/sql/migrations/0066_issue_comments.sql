-- oldest: 1
-- Issues' comments on the forge. An older bridge leaves them as they are, until the next upgrade.
CREATE TABLE bridge_issue_comments (
    repository text        NOT NULL,
    number     integer     NOT NULL,
    task_ids   text[]      NOT NULL,
    ghost      text        NOT NULL,
    project    text        NOT NULL,
    key        text        NOT NULL,
    comment_id text        NOT NULL DEFAULT '',
    author     text        NOT NULL DEFAULT '',
    version    bigint      NOT NULL DEFAULT 0,
    published  text,
    tries      integer     NOT NULL DEFAULT 0,
    due_at     timestamptz NOT NULL DEFAULT statement_timestamp(),
    is_refused boolean     NOT NULL DEFAULT false,
    is_deleted boolean     NOT NULL DEFAULT false,
    PRIMARY KEY (repository, number)
);
