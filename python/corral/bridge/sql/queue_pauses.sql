-- The pauses of the issue queue. See corral/bridge/issues/pauses.py.

-- name: list
SELECT * FROM bridge_queue_pauses WHERE ghost = coalesce($1, ghost) ORDER BY ghost, project NULLS LAST;
