-- oldest: 1
-- Encrypted rooms. Columns that hold private keys are encrypted with the setting encryption_key.

-- The encryption device of each ghost.
CREATE TABLE bridge_devices (
    user_id          text    PRIMARY KEY,
    device_id        text    NOT NULL,
    account          text    NOT NULL,
    master_key       text    NOT NULL,
    self_signing_key text    NOT NULL,
    -- Grows with each new owner, and fences the previous one.
    generation       bigint  NOT NULL DEFAULT 1,
    -- Grows with each new secret. The homeserver keeps a copy, which exposes a restored backup.
    revision         bigint  NOT NULL DEFAULT 0,
    -- Grows when another device replaces its Olm session, so that room keys are shared again.
    resets           bigint  NOT NULL DEFAULT 0,
    published        boolean NOT NULL DEFAULT false,
    sync_position    text
);

CREATE TABLE bridge_olm_sessions (
    device_id  text        NOT NULL,
    peer       text        NOT NULL,
    peer_key   text        NOT NULL,
    session_id text        NOT NULL,
    session    text        NOT NULL,
    -- Random, and new after each send. Only the process that remembers it may send again.
    send_token text        UNIQUE,
    used_at    timestamptz NOT NULL DEFAULT statement_timestamp(),
    PRIMARY KEY (device_id, peer, peer_key, session_id)
);

-- Inbound Megolm sessions, shared by all ghosts. Outbound sessions are never stored.
CREATE TABLE bridge_room_keys (
    id          bigint      GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    room_id     text        NOT NULL,
    session_id  text        NOT NULL,
    sender      text        NOT NULL,
    curve25519  text        NOT NULL,
    ed25519     text        NOT NULL,
    session     text        NOT NULL,
    first_index bigint      NOT NULL,
    -- The two device keys were found in the sender's device list.
    verified    boolean     NOT NULL,
    used_at     timestamptz NOT NULL DEFAULT statement_timestamp(),
    UNIQUE (room_id, session_id, sender)
);

-- Replay detection: the first event that used each message index of a room key.
CREATE TABLE bridge_message_indexes (
    key_id        bigint NOT NULL REFERENCES bridge_room_keys ON DELETE CASCADE,
    message_index bigint NOT NULL,
    event_id      text   NOT NULL,
    PRIMARY KEY (key_id, message_index)
);

-- Rooms that have had an encrypted event. All their messages pass through the queue below.
CREATE TABLE bridge_encrypted_rooms (room_id text PRIMARY KEY);

CREATE TABLE bridge_encrypted_events (
    seq         bigint      GENERATED ALWAYS AS IDENTITY,
    event_id    text        PRIMARY KEY,
    room_id     text        NOT NULL,
    sender      text        NOT NULL,
    -- JSON as received; text, because jsonb rejects \u0000.
    event       text,
    outcome     text,
    received_at timestamptz NOT NULL DEFAULT statement_timestamp(),
    finished_at timestamptz,
    CHECK ((outcome IS NULL) = (event IS NOT NULL) AND (outcome IS NULL) = (finished_at IS NULL))
);
CREATE INDEX bridge_encrypted_waiting ON bridge_encrypted_events (room_id, seq)
    WHERE outcome IS NULL;
CREATE INDEX bridge_encrypted_noticed ON bridge_encrypted_events (room_id, finished_at)
    WHERE outcome = 'undecryptable';
