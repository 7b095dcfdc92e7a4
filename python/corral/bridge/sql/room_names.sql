-- The names of rooms, for the console.

-- name: stale
-- At most $2 rooms of recent jobs, schedules and webhooks whose name is missing or older than $1.
SELECT DISTINCT ON (room_id) room_id, ghost FROM (
    (SELECT room_id, ghost FROM bridge_delegations ORDER BY seq DESC LIMIT 200)
    UNION ALL (SELECT room_id, ghost FROM bridge_schedules WHERE wake_at IS NOT NULL
                ORDER BY wake_at LIMIT 200)
    UNION ALL SELECT room_id, ghost FROM bridge_webhooks WHERE room_id IS NOT NULL
) AS used
 WHERE NOT EXISTS (SELECT FROM bridge_room_names
                    WHERE room_id = used.room_id AND read_at > statement_timestamp() - $1::interval)
 LIMIT $2;

-- name: store
WITH unused AS (
    DELETE FROM bridge_room_names
     WHERE room_id <> $1 AND read_at < statement_timestamp() - interval '30 days'
)
INSERT INTO bridge_room_names (room_id, name) VALUES ($1, $2)
ON CONFLICT (room_id) DO UPDATE SET name = $2, read_at = excluded.read_at;

-- name: read
SELECT room_id, name FROM bridge_room_names WHERE room_id = ANY ($1::text[]);
