-- Outbox ids are stored as text, "<ms>-<sequence>". The cast reads the milliseconds.
-- The first two statements scan the table. An index would slow every turn, and they run only
-- when the daemon connects and cannot otherwise rule out a rollback.

-- name: newest_outbox_id
SELECT outbox_id FROM turns WHERE +source_id = ? AND outbox_id IS NOT NULL
ORDER BY CAST(outbox_id AS INTEGER) DESC, length(outbox_id) DESC, outbox_id DESC LIMIT 1;

-- name: replied_since
SELECT * FROM turns WHERE +source_id = ? AND CAST(outbox_id AS INTEGER) >= ?
ORDER BY CAST(outbox_id AS INTEGER), length(outbox_id), outbox_id;

-- name: newest_entry
SELECT max(entry) FROM turns WHERE source_id = ? AND incarnation = ?;

-- name: duplicates_between
SELECT entry FROM notes WHERE source_id = ? AND kind = 'duplicate' AND entry BETWEEN ? AND ?;
