-- Webhooks and their deliveries. A payload is stored only as its job's prompt.

-- name: find_body
-- The job of a delivery of hook $1 whose body had the fingerprint $2, while that still counts.
SELECT job_id FROM bridge_webhook_deliveries
 WHERE hook = $1 AND fingerprint = $2 AND deduplicate_until > statement_timestamp() LIMIT 1;

-- name: record
-- $4 is NULL for a skipped delivery. If the filter changes, its redelivery can still run.
INSERT INTO bridge_webhook_deliveries AS d
       (hook, delivery_id, event, job_id, fingerprint, deduplicate_until)
VALUES ($1, $2, $3, $4, $5, statement_timestamp() + $6::interval)
ON CONFLICT (delivery_id, hook) DO UPDATE
   SET job_id = excluded.job_id, fingerprint = excluded.fingerprint,
       deduplicate_until = excluded.deduplicate_until, received_at = excluded.received_at
 WHERE d.job_id IS NULL;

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
   AND deduplicate_until < statement_timestamp()
   AND NOT EXISTS (SELECT FROM bridge_delegations AS j
                    WHERE j.job_id = bridge_webhook_deliveries.job_id);
