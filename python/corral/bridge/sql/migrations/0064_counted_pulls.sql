-- oldest: 1
-- Each pull request of an issue task, for the metrics. It outlives its tasks, so that no counter falls.
CREATE TABLE bridge_counted_pulls (
    repository text    NOT NULL,
    number     integer NOT NULL,
    ghost      text    NOT NULL,
    model      text    NOT NULL,  -- of its first task; may be empty
    was_merged boolean NOT NULL,
    was_closed boolean NOT NULL,  -- without a merge, even if it was reopened since
    cost       float8  NOT NULL,
    PRIMARY KEY (repository, number)
);
