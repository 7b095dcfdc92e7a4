-- The names of rooms, for the operator's listings.

-- name: rooms
-- The rooms of the jobs, issue tasks, schedules, offers and webhooks $1 of the ghosts $2.
-- `recent_name` is empty if the room has none, and NULL if nothing was stored within a day.
SELECT DISTINCT ON (room_id) room_id, ghost,
       CASE WHEN read_at > statement_timestamp() - interval '1 day' THEN coalesce(name, '') END
           AS recent_name
  FROM (SELECT room_id, ghost FROM bridge_delegations WHERE job_id = ANY ($1::text[])
        UNION ALL SELECT room_id, ghost FROM bridge_issues WHERE task_id = ANY ($1)
        UNION ALL SELECT room_id, ghost FROM bridge_schedules WHERE schedule_id = ANY ($1)
        UNION ALL SELECT room_id, ghost FROM bridge_room_notices
                   WHERE notice_id = ANY ($1) AND kind = 'offer'
        UNION ALL SELECT room_id, ghost FROM bridge_webhooks WHERE name = ANY ($1)) AS listed
  LEFT JOIN bridge_room_names USING (room_id)
 WHERE room_id IS NOT NULL AND ghost = ANY ($2::text[])
 ORDER BY room_id, ghost;

-- name: store
WITH unused AS (
    DELETE FROM bridge_room_names
     WHERE room_id <> $1 AND read_at < statement_timestamp() - interval '30 days'
)
INSERT INTO bridge_room_names (room_id, name) VALUES ($1, $2)
ON CONFLICT (room_id) DO UPDATE SET name = $2, read_at = excluded.read_at;

-- name: read
SELECT room_id, name FROM bridge_room_names WHERE room_id = ANY ($1::text[]);
