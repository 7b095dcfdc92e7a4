-- What the benchmark of the bridge writes itself.

-- name: make
CREATE DATABASE bridge ENCODING 'UTF8' TEMPLATE template0;

-- name: make_large
CREATE DATABASE large ENCODING 'UTF8' TEMPLATE template0;

-- name: make_bare_database
CREATE DATABASE bare ENCODING 'UTF8' TEMPLATE template0;

-- name: make_bare
-- A table with what a mention's row gets, and one index.
CREATE TABLE bare (
    job_id text PRIMARY KEY, event_id text, room_id text, ghost text, sender text, thread_root text,
    traceparent text, prompt text, message_id text, reason text, mention bytea);

-- name: bare_one
INSERT INTO bare VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11);

-- name: bare_many
INSERT INTO bare SELECT * FROM unnest(
    $1::text[], $2::text[], $3::text[], $4::text[], $5::text[], $6::text[], $7::text[], $8::text[],
    $9::text[], $10::text[], $11::bytea[]);

-- name: clear
-- Between two steps, which is not measured: what waits has ended, so that the queue is never full.
UPDATE bridge_delegations
   SET state = 'delivered', reason = 'answered', prompt = NULL, terminal_at = statement_timestamp()
 WHERE state = 'pending' AND lease_owner IS NULL;

-- name: admissions
SELECT admissions FROM bridge_intake;

-- name: counts
SELECT count(*) FILTER (WHERE terminal_at IS NULL) AS open,
       count(*) FILTER (WHERE lease_owner IS NOT NULL) AS leased,
       count(*) FILTER (WHERE reason = 'answered') AS answered,
       count(*) FILTER (WHERE state = 'denied') AS denied,
       count(*) AS jobs
  FROM bridge_delegations;

-- name: has_open
SELECT EXISTS (SELECT FROM bridge_delegations WHERE terminal_at IS NULL);

-- name: ended
SELECT count(*) FROM bridge_delegations WHERE terminal_at IS NOT NULL;

-- name: owners
SELECT DISTINCT lease_owner FROM bridge_delegations WHERE lease_owner IS NOT NULL;

-- name: still_owned
SELECT count(*) FROM bridge_delegations
 WHERE terminal_at IS NULL AND lease_owner = ANY ($1::text[]);

-- name: end_times
-- In order, in seconds.
SELECT extract(epoch FROM terminal_at)::float8 AS at FROM bridge_delegations
 WHERE event_id = ANY ($1::text[]) ORDER BY terminal_at;

-- name: forget
DELETE FROM bridge_delegations WHERE terminal_at IS NOT NULL;

-- name: grow_transactions
INSERT INTO bridge_appservice_transactions (txn_id, body_digest, event_ids, event_digests)
SELECT 'old-' || n, sha256(n::text::bytea), ARRAY['$old-' || n], ARRAY[sha256(n::text::bytea)]
  FROM generate_series(1, $1::bigint / 10) AS n;

-- name: grow_seen
INSERT INTO bridge_seen SELECT sha256(('old-' || n)::bytea) FROM generate_series(1, $1::bigint) AS n;

-- name: grow_jobs
-- Jobs as they are once they have been delivered.
INSERT INTO bridge_delegations
       (job_id, transaction_id, event_id, room_id, ghost, sender, state, intended, reason,
        generation, terminal_at, a2a_message_id, attempts, prepared_at, deadline_at, context_id,
        task_id, task_known_at, polls, reply_pending_at, primary_event_id)
SELECT encode(sha256(n::text::bytea), 'hex'), (n - 1) / 10 + 1, '$old-' || n,
       '!room' || n % 100 || ':corral.test', 'echo', '@alice:corral.test', 'delivered', 'delivered',
       'answered', 8, now() - interval '1 hour', encode(sha256(('m' || n)::bytea), 'hex'), 1, now(),
       now(), 'context-' || n, 'task-' || n, now(), 1, now(), '$reply-' || n
  FROM generate_series(1, $1::bigint / 10 * 10) AS n;

-- name: settle
VACUUM ANALYZE;

-- name: give_back
UPDATE bridge_delegations SET lease_owner = NULL, lease_expires_at = NULL
 WHERE lease_owner IS NOT NULL;

-- name: clear_one
UPDATE bridge_delegations
   SET state = 'delivered', reason = 'answered', prompt = NULL, terminal_at = statement_timestamp()
 WHERE state = 'pending' AND room_id = '!one' AND terminal_at IS NULL;

-- name: size
SELECT pg_database_size(current_database());

-- name: add_schedules
-- $1 daily schedules of agent $2, none of which is due within an hour.
INSERT INTO bridge_schedules
       (schedule_id, source, room_id, ghost, rule, time_zone, prompt, next_at, wake_at)
SELECT n::text, 'command', '!room' || n % 1000 || ':corral.test', $2, 'cron 0 9 * * *',
       'Europe/Berlin', 'Summarise the night.', at, at
  FROM generate_series(1, $1) AS n,
       LATERAL (SELECT date_trunc('second', now()) + make_interval(secs => 3600 + n) AS at) AS due;

-- name: make_due
-- Make $1 schedules due, ten in each second.
UPDATE bridge_schedules SET next_at = at, wake_at = at
  FROM generate_series(1, $1) AS n,
       LATERAL (SELECT date_trunc('second', now()) + make_interval(secs => 2 + n / 10) AS at) AS due
 WHERE schedule_id = n::text;

-- name: schedule_delays
SELECT ARRAY(SELECT extract(epoch FROM d.created_at - s.last_run_at)::float8
               FROM bridge_delegations AS d JOIN bridge_schedules AS s ON schedule_id = origin_name);

-- name: add_issue_tasks
-- $1 waiting tasks of agent $2, none of which is due within an hour.
INSERT INTO bridge_issues
       (task_id, ghost, project, repository, number, digest, by_label, owner, room_id, plain,
        context_key, context_id, continues, wait_cause, due_at)
SELECT n::text, $2, 'app', 'r', n, '', false, '@alice:corral.test', '!room:corral.test', true,
       '!room:corral.test', n::text, false, 'budget', now() + interval '1 hour'
  FROM generate_series(1, $1) AS n;
