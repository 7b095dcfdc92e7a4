-- Schedules. Every change increments `generation`, which fences the scheduler's plans.

-- name: now
SELECT statement_timestamp();

-- name: lock_creation
-- Taken before counting an owner's schedules, until the transaction ends.
SELECT pg_advisory_xact_lock(1129272898, 5);

-- name: count_owned
SELECT count(*) FROM bridge_schedules WHERE owner = $1 AND state <> 'ended' AND source <> 'config';

-- name: create
INSERT INTO bridge_schedules
       (schedule_id, source, event_id, room_id, ghost, owner, thread_root, context_key, plain, quiet,
        rule, time_zone, prompt, next_at, wake_at)
VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $14)
ON CONFLICT DO NOTHING RETURNING *;

-- name: declare
-- Store a declared schedule, unless it is stored with the digest $2. An unchanged rule keeps its
-- next instant, unless the schedule was stopped.
INSERT INTO bridge_schedules AS s
       (schedule_id, source, declaration, room_id, ghost, owner, quiet, rule, time_zone, prompt,
        next_at, wake_at)
VALUES ($1, 'config', $2, $3, $4, $5, $6, $7, $8, $9, $10, $10)
ON CONFLICT (schedule_id) DO UPDATE
   SET declaration = $2, room_id = $3, ghost = $4, owner = $5, quiet = $6, rule = $7,
       time_zone = $8, prompt = $9, state = 'active', reason = NULL, stopped_at = NULL, failures = 0,
       generation = s.generation + 1,
       next_at = CASE WHEN (s.state, s.rule, s.time_zone) = ('active', $7, $8) THEN s.next_at ELSE $10 END,
       wake_at = CASE WHEN (s.state, s.rule, s.time_zone) = ('active', $7, $8) THEN s.next_at ELSE $10 END
 WHERE s.source = 'config' AND (s.declaration <> $2 OR s.state = 'ended');

-- name: undeclared
SELECT schedule_id FROM bridge_schedules
 WHERE source = 'config' AND state <> 'ended' AND NOT schedule_id = ANY ($1::text[]);

-- name: in_room
SELECT * FROM bridge_schedules WHERE room_id = $1 AND state <> 'ended'
 ORDER BY owner IS DISTINCT FROM $2, state, next_at, schedule_id;

-- name: repeating
SELECT * FROM bridge_schedules WHERE owner = $1 AND ghost = $2 AND state = 'active' AND rule <> 'once';

-- name: without_room
SELECT schedule_id FROM bridge_schedules
 WHERE schedule_id = ANY ($1::text[]) AND state = 'ended' AND reason = 'no_room';

-- name: find
SELECT * FROM bridge_schedules WHERE schedule_id = $1 AND state <> 'ended' FOR UPDATE;

-- name: of_events
-- Schedules that the messages $1 asked for, in the rooms $2 if those are given.
SELECT * FROM bridge_schedules
 WHERE ($2::text[] IS NULL OR room_id = ANY ($2)) AND event_id = ANY ($1::text[]) AND state <> 'ended';

-- name: of_command
-- Schedules that any version of the message $1 to agent $2 from $3 has made.
SELECT * FROM bridge_schedules
 WHERE (event_id, ghost, owner) = ($1, $2, $3) AND source = 'command' FOR UPDATE;

-- name: set_edited
UPDATE bridge_schedules SET edited_ms = $4
 WHERE (event_id, ghost, owner) = ($1, $2, $3) AND source = 'command';

-- name: pause_of_command
-- Give the schedule that replaces a paused one its reason $4, and who asked for that ($5).
UPDATE bridge_schedules
   SET state = 'paused', reason = $4, paused_by = $5, wake_at = NULL,
       stopped_at = statement_timestamp(), generation = generation + 1
 WHERE (event_id, ghost, owner) = ($1, $2, $3) AND source = 'command' AND state = 'active';

-- name: of_job
-- The job whose reply asks for schedules.
SELECT event_id, coalesce(moved_to, room_id) AS room_id, ghost, sender, plain,
       CASE WHEN moved_to IS NULL THEN thread_root END AS thread_root,
       CASE WHEN moved_to IS NULL THEN context_key END AS context_key
  FROM bridge_delegations WHERE job_id = $1;

-- name: can_retry
-- Whether job $1 has no retry yet, and the message $2 can still become one.
SELECT retried_by IS NULL AND NOT EXISTS (SELECT FROM bridge_delegations WHERE event_id = $2)
  FROM bridge_delegations WHERE job_id = $1;

-- name: set_retry_job
UPDATE bridge_schedules SET retry_job = $2, retry_with = $3 WHERE schedule_id = $1;

-- name: retries_of_job
SELECT ARRAY(SELECT schedule_id FROM bridge_schedules WHERE retry_job = ANY ($1::text[]) AND state <> 'ended');

-- name: retries_in_context
SELECT * FROM bridge_schedules
 WHERE retry_job IS NOT NULL AND coalesce(context_key, room_id) = $1 AND ghost = $2 AND state <> 'ended';

-- name: end
UPDATE bridge_schedules
   SET state = 'ended', reason = $2, prompt = NULL, next_at = NULL, wake_at = NULL,
       stopped_at = statement_timestamp(), generation = generation + 1
 WHERE schedule_id = ANY ($1::text[]) AND state <> 'ended'
RETURNING open_job_id;

-- name: pause
UPDATE bridge_schedules
   SET state = 'paused', reason = $2, paused_by = $3, wake_at = NULL,
       stopped_at = statement_timestamp(), generation = generation + 1
 WHERE schedule_id = $1 AND state <> 'ended';

-- name: resume
UPDATE bridge_schedules
   SET state = 'active', reason = NULL, next_at = $2, wake_at = $2, stopped_at = NULL, failures = 0,
       paused_by = NULL, generation = generation + 1
 WHERE schedule_id = $1 AND state = 'paused';

-- name: set_time
UPDATE bridge_schedules
   SET rule = $2, time_zone = $3, next_at = $4, generation = generation + 1,
       wake_at = CASE WHEN state = 'active' THEN $4::timestamptz END
 WHERE schedule_id = $1 AND state <> 'ended'
RETURNING *;

-- name: set_address
UPDATE bridge_schedules SET address = $2 WHERE schedule_id = $1 AND source = 'config';

-- name: move
-- Ghost $2 has followed the upgrade of room $1 to room $3, which has none of its threads.
UPDATE bridge_schedules
   SET room_id = $3, thread_root = NULL, context_key = NULL, generation = generation + 1
 WHERE room_id = $1 AND ghost = $2 AND state <> 'ended';

-- name: personal
-- The schedules of the agents $1 that follow a person to a new direct chat. One that has ended
-- counts until the outcome of its last run is known, and if that was refused.
SELECT ghost, room_id, CASE WHEN source = 'config' THEN address ELSE owner END AS person,
       array_agg(schedule_id) AS schedule_ids
  FROM bridge_schedules
 WHERE ghost = ANY ($1::text[]) AND (source <> 'config' OR address LIKE '@%')
   AND retry_job IS NULL  -- it repeats a message of the old room
   AND (state <> 'ended' OR reason = 'finished'
        AND (open_job_id IS NOT NULL OR last_reason = 'owner_without_access'))
 GROUP BY 1, 2, 3;

-- name: follow_person
-- Move the schedules $1 from room $2 to $3, except those with a run that is not counted yet.
UPDATE bridge_schedules
   SET room_id = $3, thread_root = NULL, context_key = NULL, generation = generation + 1
 WHERE schedule_id = ANY ($1::text[]) AND room_id = $2 AND open_job_id IS NULL
RETURNING *;

-- name: add_notice
INSERT INTO bridge_room_notices (notice_id, kind, room_id, ghost, sender, thread_root, body, notify)
VALUES ($1, 'schedule', $2, $3, coalesce($4, ''), $5, $6, $7) ON CONFLICT DO NOTHING;

-- name: label_run
UPDATE bridge_delegations SET excerpt = $2 WHERE job_id = $1;

-- name: set_reply
UPDATE bridge_room_notices SET body = $2 WHERE notice_id = $1;

-- name: stop_tasks
-- End the work of the tasks that the timed retries $1 would have continued.
SELECT bridge_queue_stop(d, d.job_id || s.schedule_id)
  FROM bridge_schedules AS s JOIN bridge_delegations AS d ON d.job_id = s.retry_job
 WHERE s.schedule_id = ANY ($1::text[]);

-- name: peek
-- Seconds until a schedule is due (NULL if none is), whether a run has ended uncounted, and whether
-- any is uncounted. Last, whether an automatic retry or a dependent message waits.
SELECT extract(epoch FROM (SELECT min(wake_at) FROM bridge_schedules WHERE wake_at IS NOT NULL)
                          - statement_timestamp())::float8 AS due_in_s,
       (SELECT count(*) FROM bridge_schedules AS s
         WHERE open_job_id IS NOT NULL
           AND NOT EXISTS (SELECT FROM bridge_delegations
                            WHERE job_id = s.open_job_id AND terminal_at IS NULL)) > 0 AS ended,
       (SELECT min(open_job_id) FROM bridge_schedules) IS NOT NULL AS has_runs,
       (SELECT min(retry_job) FROM bridge_schedules WHERE is_automatic AND state <> 'ended') IS NOT NULL
           OR EXISTS (SELECT FROM bridge_delegations
                       WHERE terminal_at IS NULL AND (retry_at IS NOT NULL OR wait_cause = 'behind_failure'))
           AS has_retries;

-- name: waiting_runs
-- Schedules whose run waits for its agent, is being retried, or is queued behind an open question.
-- $1 whether order is per conversation.
SELECT s.*, s.reported_instants = s.runs + s.skips AS is_reported, job.prompt AS run_prompt,
       is_offline, asking.question, asking.sender AS asker, job.wait_cause, job.input_generation,
       extract(epoch FROM statement_timestamp() - job.waiting_since)::float8 AS waited_s
  FROM bridge_schedules AS s
  JOIN bridge_delegations AS job ON job.job_id = s.open_job_id
  LEFT JOIN LATERAL (
      SELECT older.job_id || ' ' || older.input_generation AS question, older.sender
        FROM bridge_delegations AS older
       WHERE job.state = 'pending' AND older.state = 'awaiting_input'
         AND coalesce(older.moved_to, older.room_id) = coalesce(job.moved_to, job.room_id)
         AND older.seq < job.seq AND bridge_queues_behind(job, older)
         AND (NOT $1::boolean OR (job.ghost, bridge_context_thread(job.context_key))
                                 = (older.ghost, bridge_context_thread(older.context_key)))
       ORDER BY older.seq LIMIT 1) AS asking ON true,
       coalesce(job.wait_cause = 'offline', job.state = 'pending'
                AND bridge_is_offline(coalesce(job.moved_to, job.room_id), job.ghost)) AS is_offline
 WHERE job.terminal_at IS NULL AND job.state <> 'reply_pending'
   AND (is_offline OR asking.question IS NOT NULL OR job.wait_cause IS NOT NULL OR job.failures > 0)
 ORDER BY job.seq;

-- name: report_wait
-- $2 the generation that was read, $3 whether the notice is about an outage.
UPDATE bridge_schedules
   SET generation = generation + 1,
       reported_instants = CASE WHEN $3 THEN reported_instants ELSE runs + skips END,
       offline_job = CASE WHEN $3 THEN open_job_id ELSE offline_job END
 WHERE schedule_id = $1 AND generation = $2
RETURNING true;

-- name: of_run
-- A run that a budget has stopped counts like one that it has refused.
SELECT s.*,
       CASE d.failure_kind WHEN 'budget' THEN d.budget_stop ELSE d.reason END AS job_reason,
       d.error_code AS job_code
  FROM bridge_schedules AS s JOIN bridge_delegations AS d ON d.job_id = s.open_job_id
 WHERE s.open_job_id = $1;

-- name: due
-- At most $1 schedules that are due, and at most $1 whose run has ended.
SELECT s.*, statement_timestamp() AS now,
       CASE d.failure_kind WHEN 'budget' THEN d.budget_stop ELSE d.reason END AS job_reason,
       d.error_code AS job_code,
       d.job_id IS NOT NULL AND d.terminal_at IS NULL AS running
  FROM bridge_schedules AS s LEFT JOIN bridge_delegations AS d ON d.job_id = s.open_job_id
 WHERE s.schedule_id = ANY (
           ARRAY(SELECT schedule_id FROM bridge_schedules WHERE wake_at <= statement_timestamp()
                  ORDER BY wake_at LIMIT $1)
           || ARRAY(SELECT schedule_id FROM bridge_schedules AS r
                     WHERE open_job_id IS NOT NULL
                       AND NOT EXISTS (SELECT FROM bridge_delegations
                                        WHERE job_id = r.open_job_id AND terminal_at IS NULL)
                     LIMIT $1))
 ORDER BY s.next_at, s.created_at;

-- name: lock_unchanged
SELECT schedule_id FROM bridge_schedules
 WHERE schedule_id = ANY ($1::text[])
   AND (schedule_id, generation) IN (SELECT * FROM unnest($1::text[], $2::bigint[]))
   FOR UPDATE;

-- name: advance
-- $2 state, $3 reason, $4 next instant, $5 time to look again, $6 open job, $7 failures, $8 last
-- outcome, $9 instant of a new run, $10 new skips, $11 the run that reported an outage.
-- An outage is also over if the agent has answered anybody since the last run expired.
UPDATE bridge_schedules AS s
   SET state = $2, reason = $3, next_at = $4, wake_at = $5, open_job_id = $6, failures = $7,
       last_reason = $8, last_run_at = coalesce($9, last_run_at),
       runs = runs + ($9::timestamptz IS NOT NULL)::integer, skips = skips + $10,
       offline_job = CASE WHEN $9::timestamptz IS NULL OR $8 <> 'agent_unreachable'
                            OR EXISTS (SELECT FROM bridge_failed_runs WHERE ghost = s.ghost)
                          THEN $11 END,
       prompt = CASE WHEN $2 <> 'ended' THEN prompt END, generation = generation + 1,
       stopped_at = CASE WHEN $2 <> 'active' THEN coalesce(stopped_at, statement_timestamp()) END
 WHERE schedule_id = $1;

-- name: add_skip
INSERT INTO bridge_schedule_skips (schedule_id, first_at, last_at, instants, reason)
VALUES ($1, $2, $3, $4, $5) ON CONFLICT DO NOTHING;

-- name: purge
-- A declared schedule stays paused: without its row, the next start would run it again.
WITH skips AS (
    DELETE FROM bridge_schedule_skips WHERE recorded_at < statement_timestamp() - $1::interval
)
DELETE FROM bridge_schedules
 WHERE stopped_at < statement_timestamp() - $1::interval AND (state = 'ended' OR source <> 'config');

-- name: list
-- For operators, without content. $1 whether to include those that have ended, $2 limit, $3 an id.
SELECT schedule_id, source, room_id, ghost, owner, rule, time_zone, quiet, state, reason,
       CASE WHEN state = 'active' THEN next_at END AS next_at, open_job_id, failures, runs, skips,
       last_run_at, last_reason, created_at
  FROM bridge_schedules WHERE ($1 OR state <> 'ended') AND ($3::text IS NULL OR schedule_id = $3)
 ORDER BY state <> 'paused', state, next_at, schedule_id LIMIT $2;

-- name: history
-- The latest runs and skips. A run's identity ends with its instant.
SELECT first_at, last_at, instants, reason AS outcome, NULL AS job_id
  FROM bridge_schedule_skips WHERE schedule_id = $1
UNION ALL
SELECT due_at, due_at, 1, coalesce(reason, state), job_id
  FROM (SELECT right(event_id, 20)::timestamptz AS due_at, reason, state, job_id
          FROM bridge_delegations WHERE origin = 'schedule' AND origin_name = $1) AS runs
 ORDER BY first_at DESC LIMIT 20;

-- name: summary
-- `failing`: the bridge has paused it. `declared`: those of the names $1 that are stored.
-- `overdue_s`: the age of the oldest instant that waits, which is looked at again within seconds.
-- This is repeated while the bridge is idle, so each condition fits an index.
SELECT (SELECT count(*) FROM bridge_schedules WHERE wake_at IS NOT NULL) AS active,
       count(*) AS paused,
       coalesce(array_agg(schedule_id ORDER BY schedule_id)
                FILTER (WHERE reason NOT IN ('requested', 'room_admin')), '{}') AS failing,
       ARRAY(SELECT schedule_id FROM bridge_schedules
              WHERE schedule_id = ANY ($1::text[]) AND source = 'config' AND state <> 'ended') AS declared,
       (SELECT greatest(0, extract(epoch FROM statement_timestamp() - min(next_at)))::float8
          FROM bridge_schedules WHERE wake_at < statement_timestamp() + interval '1 minute') AS overdue_s
  FROM bridge_schedules WHERE stopped_at IS NOT NULL AND state = 'paused';
