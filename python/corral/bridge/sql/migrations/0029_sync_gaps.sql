-- oldest: 1
-- A room's events that lie before its account's sync position, but are not in the ledger yet.
CREATE TABLE bridge_sync_gaps (
    user_id        text NOT NULL,
    room_id        text NOT NULL,
    since          text,  -- NULL if the homeserver has forgotten that position
    until          text NOT NULL,
    restored_until text,  -- the events before it may have run before a restore
    synced_at      timestamptz NOT NULL,  -- of the account's last sync before the gap
    stalled_at     timestamptz NOT NULL DEFAULT statement_timestamp(),  -- when `since` last moved
    error_code     text,
    PRIMARY KEY (user_id, room_id)
);

-- Invited people who have no visible profile, and have not shown up.
ALTER TABLE bridge_accounts ADD COLUMN unknown_people text[] NOT NULL DEFAULT '{}';
