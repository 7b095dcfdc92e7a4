-- oldest: 1
-- One row: the latest check for faults. A long gap before the next check was an outage.
CREATE TABLE bridge_last_check (
    only_row   boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    watcher    text,         -- the process that made it
    checked_at timestamptz,  -- NULL after an orderly stop
    -- The latest outage, for the doctor.
    down_at    timestamptz,
    up_at      timestamptz,
    restarted  boolean       -- another process made the check after it
);
