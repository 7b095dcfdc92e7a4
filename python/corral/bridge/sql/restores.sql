-- When the ledger was last restored.

-- name: detect
INSERT INTO bridge_storage AS s (storage_id) VALUES (bridge_storage_id())
ON CONFLICT (only_row) DO UPDATE
   SET storage_id = excluded.storage_id, restored_at = statement_timestamp()
 WHERE s.storage_id <> excluded.storage_id;

-- name: record
UPDATE bridge_storage SET restored_at = statement_timestamp();

-- name: is_job_earlier
SELECT created_at < restored_at FROM bridge_delegations, bridge_storage WHERE job_id = $1;

-- name: is_earlier
SELECT $1 < restored_at FROM bridge_storage;
