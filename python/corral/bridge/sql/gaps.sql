-- The gaps in an account's rooms. $1 is the account.

-- name: list
SELECT *, extract(epoch FROM statement_timestamp() - stalled_at)::float AS stalled_s
  FROM bridge_sync_gaps WHERE user_id = $1 ORDER BY room_id;

-- name: store
-- Open gaps from $3 to $4 in the rooms $2, or extend theirs, if the account's position is still $5.
-- Without $3, the homeserver has forgotten the positions of the open gaps too.
INSERT INTO bridge_sync_gaps AS g (user_id, room_id, since, until, restored_until, synced_at)
SELECT user_id, unnest($2::text[]), $3::text, $4::text, CASE WHEN restored THEN $4 END, synced_at
  FROM bridge_accounts WHERE user_id = $1 AND position = $5
ON CONFLICT (user_id, room_id) DO UPDATE
   SET until = $4,
       restored_until = CASE WHEN $3 IS NULL AND g.restored_until IS NOT NULL THEN $4
                             ELSE coalesce(excluded.restored_until, g.restored_until) END;

-- name: next_span
SELECT g.since, coalesce(g.restored_until, g.until) AS until,
       g.restored_until IS NOT NULL AS restored,
       extract(epoch FROM statement_timestamp() - a.first_sync_at)::float AS first_sync_age_s,
       extract(epoch FROM statement_timestamp() - g.synced_at)::float AS sync_age_s
  FROM bridge_sync_gaps AS g JOIN bridge_accounts AS a USING (user_id)
 WHERE user_id = $1 AND room_id = $2;

-- name: record_failure
UPDATE bridge_sync_gaps SET error_code = $3 WHERE user_id = $1 AND room_id = $2;

-- name: shorten
-- The events of room $2 from $3 to $4 are in the ledger.
UPDATE bridge_sync_gaps
   SET since = $4, restored_until = nullif(restored_until, $4), error_code = NULL,
       stalled_at = statement_timestamp()
 WHERE user_id = $1 AND room_id = $2 AND since IS NOT DISTINCT FROM $3;

-- name: close
DELETE FROM bridge_sync_gaps WHERE user_id = $1 AND room_id = $2 AND since = until;

-- name: count_batch
-- A backup that still has the gap must be recognised as a restore.
UPDATE bridge_accounts SET batches = batches + 1, has_backlog = false WHERE user_id = $1
RETURNING batches;
