-- When the ledger was last restored, or took an account back.

-- name: detect
INSERT INTO bridge_storage AS s (storage_id) VALUES (bridge_storage_id())
ON CONFLICT (only_row) DO UPDATE
   SET storage_id = excluded.storage_id, restored_at = statement_timestamp()
 WHERE s.storage_id <> excluded.storage_id;

-- name: record
UPDATE bridge_storage SET restored_at = statement_timestamp();

-- name: is_job_earlier
SELECT created_at < restored_at FROM bridge_delegations, bridge_storage WHERE job_id = $1;

-- name: is_job_near
SELECT created_at < restored_at + make_interval(secs => $2)
  FROM bridge_delegations, bridge_storage WHERE job_id = $1;

-- name: is_earlier
SELECT $1 < restored_at FROM bridge_storage;

-- name: precedes_take_back
-- Whether job $1 was accepted before account $2 was taken back. An encrypted message is accepted
-- before it has a job.
SELECT least(d.created_at, e.received_at) < c.taken_back_at
  FROM bridge_account_claims AS c, bridge_delegations AS d
  LEFT JOIN bridge_encrypted_events AS e ON e.event_id = d.event_id AND d.retry_of IS NULL
 WHERE d.job_id = $1 AND c.user_id = $2;
