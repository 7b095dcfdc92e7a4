-- The faults that `status`, `doctor` and the alerts share.

-- name: failed_runs
-- An ambiguous or dead job is a fault of its own.
SELECT f.*, (d.retry_history <> '{}' AND d.state IN ('delivered', 'denied')) IS TRUE AS has_given_up
  FROM bridge_failed_runs AS f LEFT JOIN bridge_delegations AS d USING (job_id)
 WHERE f.ghost = ANY ($1::text[]) ORDER BY f.ghost;

-- name: has_open_jobs
SELECT EXISTS (SELECT FROM bridge_delegations WHERE terminal_at IS NULL);

-- name: stuck
-- Follows `matching` of listing.sql. A job that only waits for its turn is the result of a full
-- queue or of another job's fault, and has no code of its own.
SELECT DISTINCT ON (agent, state) agent, state, id, reason,
       count(*) OVER (PARTITION BY agent, state) AS requests
  FROM matching WHERE reason <> 'pending' ORDER BY agent, state, position;

-- name: unresolved
SELECT DISTINCT ON (ghost) ghost, job_id, reason, count(*) OVER (PARTITION BY ghost) AS requests
  FROM bridge_delegations WHERE state IN ('ambiguous', 'dead') AND resolved_at IS NULL
 ORDER BY ghost, seq DESC;

-- name: losses
-- Those of the hooks $1 that refused an authenticated request within $2, or within a day if they
-- have accepted none since.
SELECT name, loss FROM bridge_webhooks AS h
 WHERE name = ANY ($1::text[]) AND lost_at > statement_timestamp() - interval '24 hours'
   AND (lost_at > statement_timestamp() - $2::interval OR NOT EXISTS (
           SELECT FROM bridge_webhook_deliveries
            WHERE hook = h.name AND received_at > h.lost_at AND job_id IS NOT NULL))
 ORDER BY name;

-- name: reported
SELECT * FROM bridge_reported_faults ORDER BY reporter, subject;

-- name: report
-- Replace the faults of reporter $1. $2 subjects, $3 texts, $4 hints.
WITH ended AS (
    DELETE FROM bridge_reported_faults WHERE reporter = $1 AND NOT subject = ANY ($2::text[])
)
INSERT INTO bridge_reported_faults
SELECT DISTINCT ON (subject) $1, * FROM unnest($2::text[], $3::text[], $4::text[]) AS f (subject)
ON CONFLICT (reporter, subject) DO UPDATE SET text = excluded.text, hint = excluded.hint;

-- name: operator_room
SELECT * FROM bridge_operator_rooms WHERE operator = $1;

-- name: recent_outage
SELECT down_at, up_at, restarted FROM bridge_last_check
 WHERE up_at > statement_timestamp() - interval '24 hours';

-- name: has_sender
-- The sender of other jobs comes from the settings, and proves nothing.
SELECT EXISTS (SELECT FROM bridge_delegations WHERE sender LIKE $1 AND origin = 'message');
