-- Key state and the queue of encrypted events.

-- name: any_device
SELECT * FROM bridge_devices LIMIT 1;

-- name: device
SELECT * FROM bridge_devices WHERE user_id = $1;

-- name: lock_device
SELECT * FROM bridge_devices WHERE user_id = $1 FOR UPDATE;

-- name: take_ownership
INSERT INTO bridge_devices AS d (user_id, device_id, account, master_key, self_signing_key)
VALUES ($1, $2, $3, $4, $5)
ON CONFLICT (user_id) DO UPDATE SET generation = d.generation + 1
RETURNING *;

-- name: save_device
-- PostgreSQL would store the account's 9 kB again if it were assigned an equal parameter.
UPDATE bridge_devices
   SET device_id = $2, account = CASE WHEN account = $3 THEN account ELSE $3 END,
       revision = $4, resets = $5, published = $6, sync_position = $7
 WHERE user_id = $1;

-- name: save_cross_signing_keys
UPDATE bridge_devices SET master_key = $2, self_signing_key = $3 WHERE user_id = $1;

-- name: sessions_with
SELECT session FROM bridge_olm_sessions
 WHERE (device_id, peer, peer_key) = ($1, $2, $3) ORDER BY used_at DESC;

-- name: sessions_by_token
SELECT send_token, session FROM bridge_olm_sessions
 WHERE device_id = $1 AND send_token = ANY ($2::text[]);

-- name: save_session
INSERT INTO bridge_olm_sessions AS s (device_id, peer, peer_key, session_id, session, send_token)
VALUES ($1, $2, $3, $4, $5, $6)
ON CONFLICT (device_id, peer, peer_key, session_id) DO UPDATE
   SET session = $5, send_token = coalesce($6, s.send_token), used_at = statement_timestamp();

-- name: retire_sessions
UPDATE bridge_olm_sessions SET send_token = NULL
 WHERE (device_id, peer, peer_key) = ($1, $2, $3) AND send_token IS NOT NULL
RETURNING session_id;

-- name: save_room_key
-- A second copy replaces the first only if the same device sent it and it reaches further back.
INSERT INTO bridge_room_keys AS k
       (room_id, session_id, sender, curve25519, ed25519, session, first_index, verified)
VALUES ($1, $2, $3, $4, $5, $6, $7, $8)
ON CONFLICT (room_id, session_id, sender) DO UPDATE SET session = $6, first_index = $7
 WHERE k.curve25519 = $4 AND k.first_index > $7;

-- name: room_key
SELECT * FROM bridge_room_keys
 WHERE room_id = $1 AND session_id = $2 ORDER BY sender = $3 DESC, id LIMIT 1;

-- name: event_at
SELECT event_id FROM bridge_message_indexes JOIN bridge_room_keys ON id = key_id
 WHERE (room_id, session_id, sender) = ($1, $2, $3) AND message_index = $4;

-- name: use_index
WITH used AS (
    UPDATE bridge_room_keys SET verified = true, used_at = statement_timestamp()
     WHERE (room_id, session_id, sender) = ($1, $2, $3) RETURNING id
)
INSERT INTO bridge_message_indexes AS m SELECT id, $4, $5 FROM used
ON CONFLICT (key_id, message_index) DO UPDATE SET event_id = m.event_id
RETURNING event_id;

-- name: save_withheld
INSERT INTO bridge_withheld_keys (room_id, session_id, sender) VALUES ($1, $2, $3)
ON CONFLICT DO NOTHING;

-- name: withheld_for
SELECT extract(epoch FROM statement_timestamp() - received_at)::float FROM bridge_withheld_keys
 WHERE (room_id, session_id, sender) = ($1, $2, $3);

-- name: pinned_keys
SELECT *, extract(epoch FROM statement_timestamp() - seen_at)::float AS age_s
  FROM bridge_pinned_keys WHERE user_id = ANY ($1::text[]);

-- name: pin_keys
INSERT INTO bridge_pinned_keys AS p (user_id, device_id, public_key)
SELECT * FROM unnest($1::text[], $2::text[], $3::text[])
ON CONFLICT (user_id, device_id) DO UPDATE
   SET changed_key = nullif(excluded.public_key, p.public_key), changed_at = statement_timestamp()
RETURNING *;

-- name: save_device_keys
INSERT INTO bridge_pinned_keys AS p (user_id, device_id, public_key, device_keys)
VALUES ($1, $2, $3, $4)
ON CONFLICT (user_id, device_id) DO UPDATE SET device_keys = $4 WHERE p.public_key = $3;

-- name: changed_identities
-- $1 how long a change is reported, or NULL for ever
SELECT DISTINCT user_id FROM bridge_pinned_keys
 WHERE changed_key IS NOT NULL AND coalesce(changed_at > statement_timestamp() - $1::interval, true)
 ORDER BY user_id;

-- name: trust_identity
UPDATE bridge_pinned_keys SET public_key = changed_key, changed_key = NULL, device_keys = NULL
 WHERE user_id = $1 AND changed_key IS NOT NULL
RETURNING device_id, public_key;

-- name: add_encrypted_rooms
INSERT INTO bridge_encrypted_rooms SELECT unnest($1::text[]) ON CONFLICT DO NOTHING;

-- name: encrypted_rooms
SELECT room_id FROM bridge_encrypted_rooms WHERE room_id = ANY ($1::text[]);

-- name: enqueue
-- $1 capacity; $2 to $5 the events, in order. Stores all of them, or none if the queue is full.
WITH given AS (
    SELECT * FROM unnest($2::text[], $3::text[], $4::text[], $5::text[])
        WITH ORDINALITY AS e (event_id, room_id, sender, event, ord)
     WHERE (SELECT count(*) FROM bridge_encrypted_events WHERE outcome IS NULL) < $1
), rooms AS (
    INSERT INTO bridge_encrypted_rooms SELECT DISTINCT room_id FROM given ON CONFLICT DO NOTHING
), events AS (
    INSERT INTO bridge_encrypted_events (event_id, room_id, sender, event)
    SELECT event_id, room_id, sender, event FROM given ORDER BY ord ON CONFLICT DO NOTHING
)
SELECT EXISTS (SELECT FROM given);

-- name: waiting_rooms
SELECT room_id, count(*) AS events FROM bridge_encrypted_events
 WHERE outcome IS NULL GROUP BY room_id;

-- name: next_event
-- $2 senders who are waiting for a key
SELECT event, extract(epoch FROM statement_timestamp() - received_at)::float AS waited_s
  FROM bridge_encrypted_events
 WHERE room_id = $1 AND outcome IS NULL AND sender <> ALL ($2::text[]) ORDER BY seq LIMIT 1;

-- name: finish
UPDATE bridge_encrypted_events SET event = NULL, outcome = $3, finished_at = statement_timestamp()
 WHERE room_id = $1 AND event_id = $2 AND outcome IS NULL
RETURNING true;

-- name: noticed_recently
SELECT EXISTS (
    SELECT FROM bridge_encrypted_events
     WHERE room_id = $1 AND sender = $2 AND outcome = 'undecryptable'
       AND finished_at > statement_timestamp() - $3::interval
);

-- name: event
SELECT coalesce(outcome, 'waiting') AS outcome
  FROM bridge_encrypted_events WHERE event_id = $1;

-- name: queue_health
SELECT count(*) FILTER (WHERE outcome IS NULL) AS waiting,
       coalesce(extract(epoch FROM statement_timestamp()
                - min(received_at) FILTER (WHERE outcome IS NULL)), 0)::float AS oldest_s,
       count(*) FILTER (WHERE outcome IN ('undecryptable', 'undecryptable_silent', 'withheld')
                          AND finished_at > statement_timestamp() - interval '1 hour') AS failed
  FROM bridge_encrypted_events;

-- name: purge_events
DELETE FROM bridge_encrypted_events WHERE finished_at < statement_timestamp() - $1::interval;

-- name: purge_withheld
DELETE FROM bridge_withheld_keys WHERE received_at < statement_timestamp() - $1::interval;

-- name: purge_room_keys
-- $1 how long an unused key is kept, $2 how many keys of one sender
DELETE FROM bridge_room_keys WHERE id IN (
    SELECT id FROM (
        SELECT id, used_at, row_number() OVER (PARTITION BY sender ORDER BY used_at DESC) AS place
          FROM bridge_room_keys
    ) AS ranked WHERE used_at < statement_timestamp() - $1::interval OR place > $2
);

-- name: purge_sessions
-- Sessions of replaced devices, and the oldest beyond $1 per device or $2 per user.
DELETE FROM bridge_olm_sessions WHERE (device_id, peer, session_id) IN (
    SELECT device_id, peer, session_id FROM (
        SELECT device_id, peer, session_id,
               row_number() OVER (PARTITION BY device_id, peer, peer_key ORDER BY used_at DESC)
                   AS of_device,
               row_number() OVER (PARTITION BY device_id, peer ORDER BY used_at DESC) AS of_user
          FROM bridge_olm_sessions
    ) AS ranked
     WHERE of_device > $1 OR of_user > $2 OR device_id NOT IN (SELECT device_id FROM bridge_devices)
);

-- name: reset
TRUNCATE bridge_devices, bridge_olm_sessions, bridge_room_keys, bridge_message_indexes,
         bridge_cross_signing;
