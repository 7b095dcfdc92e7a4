-- Lookups for the operator's commands. They run on a separate connection.

-- name: turns_of_entry
SELECT t.* FROM turns t JOIN sources s ON s.id = t.source_id
WHERE s.name = ? AND t.incarnation = ? AND t.entry = ?;

-- name: turns_of_message
SELECT t.* FROM turns t JOIN sources s ON s.id = t.source_id
WHERE s.name = ? AND t.identity >= ? AND t.identity <= ? ORDER BY t.id DESC LIMIT ?;

-- name: turns_of_answer
SELECT t.* FROM turns t JOIN sources s ON s.id = t.source_id
WHERE s.name = ? AND t.outbox_id = ? ORDER BY t.id DESC LIMIT ?;

-- The unary plus makes SQLite walk back from the newest row instead of sorting the source's turns.
-- name: newest_route
SELECT sender, channel, thread FROM turns
WHERE +source_id = (SELECT id FROM sources WHERE name = ?) AND coalesce(channel, x'') = ?
  AND kind = 'message'
ORDER BY id DESC LIMIT 1;

-- name: notes_of_entry
SELECT n.at_ms, n.kind, n.detail FROM notes n JOIN sources s ON s.id = n.source_id
WHERE s.name = ? AND n.entry = ? ORDER BY n.id DESC LIMIT ?;

-- name: integrity
PRAGMA quick_check(1);

-- name: anomalies_since
SELECT n.kind, count(*) AS count, max(n.at_ms) AS last_ms FROM notes n
JOIN sources s ON s.id = n.source_id WHERE s.name = ? AND n.at_ms >= ? GROUP BY n.kind;

-- name: start_failures_since
SELECT t.outcome AS kind, count(*) AS count, max(t.terminal_at_ms) AS last_ms FROM turns t
JOIN sources s ON s.id = t.source_id
WHERE s.name = ? AND t.terminal_at_ms >= ? AND t.outcome = 'start_failed'
GROUP BY s.id HAVING max(t.id) > coalesce(
  (SELECT max(id) FROM turns WHERE source_id = s.id AND outcome = 'completed'), 0
);

-- name: latest_runs
-- A source's newest turns that have one of the given outcomes, a JSON array. A failure that the bridge
-- may retry is left out: the bridge reports it if it gives up.
SELECT turn_id, outcome, detail FROM turns
WHERE source_id = (SELECT id FROM sources WHERE name = ?) AND incarnation > 0
  AND outcome IN (SELECT value FROM json_each(?))
  AND NOT EXISTS (SELECT 1 FROM turn_extras WHERE turn = turns.id AND name = 'corral_safe_stop_ms')
ORDER BY incarnation DESC, entry DESC LIMIT ?;

-- name: latest_transcription
-- CROSS JOIN makes SQLite walk the few extras instead of the turns.
SELECT t.turn_id, e.value FROM turn_extras e CROSS JOIN turns t ON t.id = e.turn
WHERE e.name = 'transcriber' AND t.source_id = (SELECT id FROM sources WHERE name = ?)
ORDER BY e.turn DESC LIMIT 1;
