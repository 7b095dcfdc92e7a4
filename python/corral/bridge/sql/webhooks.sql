-- Webhooks and their deliveries. A payload is stored only with its job, until that ends.

-- name: find_copies
-- Deliveries of hook $1 that have the id $2, or whose body had the fingerprint $3 while that counts.
SELECT delivery_id, job_id, coalesce(rerun_until > statement_timestamp(), false) AS may_rerun
  FROM bridge_webhook_deliveries
 WHERE hook = $1 AND job_id IS NOT NULL
   AND (delivery_id = $2 OR fingerprint = $3 AND deduplicate_until > statement_timestamp());

-- name: allow_rerun
UPDATE bridge_webhook_deliveries SET rerun_until = statement_timestamp() + $3::interval
 WHERE hook = $1 AND job_id = $2;

-- name: replace_jobs
-- The job $3 is the rerun of the jobs $2.
UPDATE bridge_webhook_deliveries SET job_id = $3, rerun_until = NULL
 WHERE hook = $1 AND job_id = ANY ($2::text[]);

-- name: find_delivery
-- $2 is a delivery id or a job id. The job may have been purged.
SELECT d.delivery_id, d.job_id, j.reason, j.job_id IS NOT NULL AND j.terminal_at IS NULL AS is_open
  FROM bridge_webhook_deliveries AS d LEFT JOIN bridge_delegations AS j USING (job_id)
 WHERE d.hook = $1 AND d.job_id IS NOT NULL AND $2 IN (d.delivery_id, d.job_id) LIMIT 1;

-- name: restore
-- Record the delivery $2 again, if its deduplication key $4 is known. $3 stands for its purged job.
INSERT INTO bridge_webhook_deliveries (hook, delivery_id, event, job_id, deduplicate_until)
SELECT $1, $2, '', $3, statement_timestamp() FROM bridge_seen WHERE mention = $4
ON CONFLICT (delivery_id, hook) DO UPDATE SET job_id = excluded.job_id
RETURNING delivery_id, job_id, NULL AS reason, false AS is_open;

-- name: record
-- $4 is NULL for a skipped delivery. If the filter changes, its redelivery can still run.
INSERT INTO bridge_webhook_deliveries AS d
       (hook, delivery_id, event, job_id, fingerprint, deduplicate_until)
VALUES ($1, $2, $3, $4, $5, statement_timestamp() + $6::interval)
ON CONFLICT (delivery_id, hook) DO UPDATE
   SET job_id = excluded.job_id, fingerprint = excluded.fingerprint,
       deduplicate_until = excluded.deduplicate_until, received_at = excluded.received_at
 WHERE d.job_id IS NULL OR d.job_id = excluded.job_id;

-- name: find_skipped
SELECT hook, event FROM bridge_webhook_deliveries WHERE delivery_id = $1 AND job_id IS NULL LIMIT 1;

-- name: read_rooms
SELECT name, ghost, address, room_id FROM bridge_webhooks WHERE room_id IS NOT NULL;

-- name: store_room
INSERT INTO bridge_webhooks (name, ghost, address, room_id) VALUES ($1, $2, $3, $4)
ON CONFLICT (name) DO UPDATE SET ghost = $2, address = $3, room_id = $4;

-- name: store_refusal
INSERT INTO bridge_webhooks (name, refusal, refused_at) VALUES ($1, $2, statement_timestamp())
ON CONFLICT (name) DO UPDATE SET refusal = $2, refused_at = excluded.refused_at;

-- name: store_loss
INSERT INTO bridge_webhooks (name, loss, lost_at) VALUES ($1, $2, statement_timestamp())
ON CONFLICT (name) DO UPDATE SET loss = $2, lost_at = excluded.lost_at;

-- name: list
-- The hooks $1, with their deliveries of the last 24 hours.
SELECT name, h.room_id, h.refusal,
       extract(epoch FROM statement_timestamp() - h.refused_at)::float8 AS refused_age_s,
       d.accepted, d.skipped, d.delivery_age_s, j.job_id, j.state, j.reason
  FROM unnest($1::text[]) AS name
  LEFT JOIN bridge_webhooks AS h USING (name)
 CROSS JOIN LATERAL (
     SELECT count(job_id) AS accepted, count(*) - count(job_id) AS skipped,
            extract(epoch FROM statement_timestamp() - max(received_at))::float8 AS delivery_age_s
       FROM bridge_webhook_deliveries
      WHERE hook = name AND received_at > statement_timestamp() - interval '24 hours') AS d
  LEFT JOIN LATERAL (
     SELECT job_id, state, reason FROM bridge_delegations
      WHERE origin <> 'message' AND origin = 'webhook' AND origin_name = name
      ORDER BY seq DESC LIMIT 1) AS j ON true
 ORDER BY name;

-- name: purge
-- $1 retention
DELETE FROM bridge_webhook_deliveries
 WHERE received_at < statement_timestamp() - $1::interval
   AND greatest(deduplicate_until, rerun_until) < statement_timestamp()
   AND NOT EXISTS (SELECT FROM bridge_delegations AS j
                    WHERE j.job_id = bridge_webhook_deliveries.job_id);
