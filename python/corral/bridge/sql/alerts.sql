-- Alerts for the operator. Each message is a room notice, which has no room until one is found.

-- name: lock
-- Also returns the time, and when the latest message was queued.
SELECT statement_timestamp() AS now,
       (SELECT max(created_at) FROM bridge_room_notices WHERE kind = 'alert') AS sent_at
  FROM pg_advisory_xact_lock(1129272898, 48);

-- name: read
SELECT * FROM bridge_alerts ORDER BY first_at, subject, code;

-- name: clear
DELETE FROM bridge_alerts;

-- name: store
INSERT INTO bridge_alerts (subject, code, text, hint, first_at, last_at, state, relapses)
VALUES ($1, $2, $3, $4, $5, $6, $7, $8);

-- name: add_message
INSERT INTO bridge_room_notices (notice_id, kind, room_id, ghost, body, notify)
VALUES ($1, 'alert', '', '', $2, true);

-- name: backlog
SELECT count(*) FILTER (WHERE room_id = '') AS unaddressed,
       coalesce(extract(epoch FROM statement_timestamp() - min(created_at)), 0)::float8 AS oldest_s
  FROM bridge_room_notices WHERE done_at IS NULL AND kind = 'alert';

-- name: address
-- $1 ghost, $2 room, $3 the user to mention
UPDATE bridge_room_notices SET ghost = $1, room_id = $2, sender = $3
 WHERE done_at IS NULL AND kind = 'alert' AND room_id = '';

-- name: store_room
-- Writes only a change. A condition on the update would still lock the row, which is a write.
INSERT INTO bridge_operator_rooms AS r
SELECT $1::text, $2::text, $3::text, $4::text, statement_timestamp()
 WHERE NOT EXISTS (
    SELECT FROM bridge_operator_rooms
     WHERE (operator, ghost, room_id, problem)
           IS NOT DISTINCT FROM ($1, coalesce($2, ghost), coalesce($3, room_id), $4))
ON CONFLICT (operator) DO UPDATE
   SET ghost = coalesce($2, r.ghost), room_id = coalesce($3, r.room_id), problem = $4,
       checked_at = excluded.checked_at;

-- name: prove_writable
-- A heartbeat waits for this commit, because an alert would need one too.
UPDATE bridge_operator_rooms SET checked_at = statement_timestamp() WHERE operator = $1;

-- name: record_check
-- Returns the previous check, and the time of this one.
WITH latest AS (
    INSERT INTO bridge_last_check (watcher, checked_at) VALUES ($1, clock_timestamp())
    ON CONFLICT (only_row) DO UPDATE SET watcher = $1, checked_at = excluded.checked_at
    RETURNING checked_at
)
SELECT previous.watcher, previous.checked_at AS down_at, latest.checked_at AS up_at
  FROM latest LEFT JOIN bridge_last_check AS previous ON true;

-- name: record_outage
UPDATE bridge_last_check SET down_at = $1, up_at = $2, restarted = $3;

-- name: record_stop
UPDATE bridge_last_check SET checked_at = NULL WHERE watcher = $1;

-- name: former_access
-- A row only if release 0.1 or 0.2 created the ledger, and its operator has not been told yet.
SELECT open_by_default FROM bridge_access WHERE open_by_default OR admits_bridged;

-- name: end_former_access
UPDATE bridge_access SET open_by_default = false, admits_bridged = false
 WHERE open_by_default OR admits_bridged
RETURNING true;

-- name: earlier_users
-- Who has used which agent, and where. A link outlives its job, and a schedule may outlive both.
SELECT ghost, sender, room_id FROM bridge_delegations
 WHERE origin = 'message' AND state <> 'denied' AND intended IS DISTINCT FROM 'denied'
UNION
SELECT ghost, asker, room_id FROM bridge_links WHERE asker <> ''
UNION
SELECT ghost, owner, room_id FROM bridge_schedules WHERE owner IS NOT NULL AND state <> 'ended';
