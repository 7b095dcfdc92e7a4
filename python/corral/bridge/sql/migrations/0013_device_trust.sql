-- oldest: 1
-- The first public key seen for each device of a user, and for their cross-signing identity.
CREATE TABLE bridge_pinned_keys (
    user_id     text        NOT NULL,
    device_id   text        NOT NULL,  -- empty for the master key
    public_key  text        NOT NULL,
    -- The signed JSON that the device sent with a room key. It outlives the device.
    device_keys text,
    changed_key text,
    seen_at     timestamptz NOT NULL DEFAULT statement_timestamp(),
    changed_at  timestamptz,
    PRIMARY KEY (user_id, device_id)
);

-- Sessions whose sender has said that it will not share the key.
CREATE TABLE bridge_withheld_keys (
    room_id     text        NOT NULL,
    session_id  text        NOT NULL,
    sender      text        NOT NULL,
    received_at timestamptz NOT NULL DEFAULT statement_timestamp(),
    PRIMARY KEY (room_id, session_id, sender)
);

INSERT INTO bridge_encrypted_rooms
SELECT DISTINCT room_id FROM bridge_room_keys JOIN bridge_devices ON sender = user_id
ON CONFLICT DO NOTHING;
