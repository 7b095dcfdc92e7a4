-- name: put
INSERT OR REPLACE INTO turn_extras (turn, name, value) VALUES (?, ?, ?);

-- name: kept_in_memory
SELECT name, value FROM turn_extras
WHERE turn = ? AND (name IN ('approval', 'report') OR name GLOB 'corral_*');

-- name: of_message
SELECT name, value FROM turn_extras WHERE turn = ? AND name IN ('attachments', 'chat');

-- name: wants_reports
SELECT 1 FROM turn_extras WHERE turn = ? AND name = 'report';

-- name: output_tails
SELECT name, value FROM turn_extras WHERE turn = ? AND name IN ('stderr', 'stdout');

-- name: retry_times
SELECT name, value FROM turn_extras
WHERE turn = ? AND name IN ('corral_safe_stop_ms', 'corral_resets_at_ms');

-- `transcriber` says how the turn's transcriber failed, and is empty if it has worked.
-- name: drop_content
DELETE FROM turn_extras
WHERE turn = ?
  AND name NOT IN ('stderr', 'stdout', 'transcriber', 'corral_safe_stop_ms', 'corral_resets_at_ms');

-- A held turn keeps the tombstones after it, but must not keep their output.
-- name: purge_output
DELETE FROM turn_extras WHERE turn > ? AND turn <= ? AND EXISTS (
  SELECT 1 FROM turns WHERE id = turn_extras.turn AND terminal_at_ms < ? AND +source_id = ?);
