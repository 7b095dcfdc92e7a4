-- Offers of `corral handoff`. Such a notice gets its room just before it is posted.

-- name: senders
SELECT sender FROM bridge_delegations WHERE ghost = $1 AND origin = 'message' AND state <> 'denied'
 GROUP BY sender ORDER BY max(seq) DESC LIMIT 20;

-- name: add
-- It replaces an unposted offer, and prefers the chat in which the person $4 last wrote.
WITH replaced AS (
    UPDATE bridge_room_notices SET body = NULL, done_at = statement_timestamp()
     WHERE done_at IS NULL AND (kind, ghost, sender) = ($2, $3, $4)
)
INSERT INTO bridge_room_notices (notice_id, kind, ghost, sender, body, notify, room_id)
VALUES ($1, $2, $3, $4, $5, true, coalesce(
    (SELECT room_id FROM bridge_delegations WHERE (ghost, sender) = ($3, $4) AND plain
      ORDER BY seq DESC LIMIT 1), ''));

-- name: address
UPDATE bridge_room_notices SET room_id = $2 WHERE notice_id = $1;

-- name: result
SELECT notice_id, room_id, event_id FROM bridge_room_notices
 WHERE notice_id = $1 AND done_at IS NOT NULL;
