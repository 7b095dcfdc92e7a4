-- oldest: 1
-- The sessions and sync positions of ordinary Matrix accounts.
CREATE TABLE bridge_accounts (
    user_id        text PRIMARY KEY,
    homeserver_url text NOT NULL,
    device_id      text NOT NULL,  -- chosen before the login, so that a repeated one reuses it
    access_token   text,  -- only from a login; a token from a file is never stored
    refresh_token  text,
    logins         bigint NOT NULL DEFAULT 0,
    problem        text,  -- why the homeserver refuses the account
    position       text,  -- every event before it is in the ledger
    batches        bigint NOT NULL DEFAULT 0,  -- the homeserver has a copy, which reveals a restore
    restored       boolean NOT NULL DEFAULT false,  -- the next batch may have run already
    has_backlog    boolean NOT NULL DEFAULT false,  -- a large batch is being admitted
    first_sync_at  timestamptz,
    synced_at      timestamptz,
    shared_at      timestamptz,  -- when another client last wrote as this account
    chats_with     text[] NOT NULL DEFAULT '{}'  -- who has been invited to a direct chat
);
