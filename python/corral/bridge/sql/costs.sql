-- Each task's cost, and the stops that a used-up budget causes.

-- name: record_report
-- The task $2 of agent $1 has reached the total $3 outside a turn; $4 `has_unpriced`. Charge the
-- increase to $5, whose work goes on in room $6, thread $7 and conversation $8. Needs `lock_task`.
-- $9 is `is_guess`, and $10 the billed part of the total. A webhook's task has no $5, and the webhook pays.
WITH known AS (
    SELECT round(($3::float8 - cost)::numeric, 6)::float8 AS increase,
           coalesce(nullif($5::text, ''),
                    (SELECT bridge_payer(d) FROM bridge_delegations AS d WHERE job_id = $2), '') AS payer
      FROM bridge_task_costs WHERE ghost = $1 AND task = $2
), task AS (
    UPDATE bridge_task_costs
       SET cost = greatest(cost, $3), has_unpriced = has_unpriced OR $4, is_guess = is_guess OR $9,
           changed_at = statement_timestamp(), background_at = statement_timestamp(),
           sender = $5, room_id = $6, thread_root = $7, context_key = $8
      FROM known WHERE ghost = $1 AND task = $2 AND (increase > 0 OR $4)
), counted AS (
    INSERT INTO bridge_counted_costs AS c
    SELECT $1, $2, date_bin('15 minutes', statement_timestamp(), 'epoch'), payer, true, $10::float8, $9
      FROM known WHERE increase > 0 AND ($9 OR $10::float8 > 0)
    ON CONFLICT (ghost, task, starts_at, payer, unprompted) DO UPDATE
       SET billed_cost = greatest(c.billed_cost, excluded.billed_cost), is_guess = c.is_guess OR excluded.is_guess
)
INSERT INTO bridge_usage AS u
SELECT date_bin('15 minutes', statement_timestamp(), 'epoch'), $1, payer, true, 0, 0, increase
  FROM known WHERE increase > 0
ON CONFLICT (starts_at, ghost, payer, unprompted) DO UPDATE SET cost = u.cost + excluded.cost;

-- name: lock_task
INSERT INTO bridge_task_costs AS t (ghost, task) VALUES ($1, $2)
ON CONFLICT (ghost, task) DO UPDATE SET cost = t.cost;

-- name: list_turns
-- The jobs whose turn runs, or waits for one of $1 to start. An agent's own turn has ended by the
-- time that it has a job, unless an answer continues it. It then has the origin of its task.
SELECT job_id, ghost, bridge_payer(d) AS payer,
       CASE origin WHEN 'late' THEN bridge_task_origin(ghost, coalesce(cost_task, bridge_first_job(d)))
                   ELSE origin END AS origin,
       wait_cause = ANY ($1::text[]) AND input_generation = 0 AS is_waiting
  FROM bridge_delegations AS d
 WHERE terminal_at IS NULL AND state = 'awaiting_task' AND budget_stop IS NULL AND canceled_by IS NULL
   AND NOT (held OR only_shows) AND (origin <> 'late' OR input_generation > 0)
 ORDER BY is_waiting DESC NULLS LAST, seq DESC;

-- name: stop_turn
-- Cancel the task of job $1 for the reason $2, with the control $3 and its fingerprint $4.
-- It has no `canceled_by`, which would also stop the follow-ups of its pull requests.
WITH job AS (
    UPDATE bridge_delegations SET budget_stop = $2, due_at = statement_timestamp()
     WHERE job_id = $1 AND state = 'awaiting_task' AND budget_stop IS NULL
    RETURNING job_id, input_generation
), added AS (
    INSERT INTO bridge_delegation_controls (control_id, job_id, kind, slot, input_generation, fingerprint)
    SELECT $3, job_id, 'cancel', 0, input_generation, $4::bytea FROM job
    ON CONFLICT DO NOTHING
)
SELECT pg_notify('bridge_work', job_id) FROM job;

-- name: list_background
-- The tasks that have cost something outside a turn within $1.
SELECT ghost, task, bridge_task_origin(ghost, task) AS origin, background_at,
       coalesce(nullif(sender, ''),
                (SELECT bridge_payer(d) FROM bridge_delegations AS d WHERE job_id = t.task), '') AS payer
  FROM bridge_task_costs AS t
 WHERE changed_at > statement_timestamp() - $1::interval
   AND background_at > statement_timestamp() - $1::interval;

-- name: read_origin
SELECT bridge_task_origin($1, $2);

-- name: list_contexts
-- The conversations in which agent $1 is known to have worked on the task $2.
SELECT DISTINCT context_id FROM bridge_delegations AS d
 WHERE ghost = $1 AND bridge_first_job(d) = $2 AND context_id IS NOT NULL;

-- name: stop_background
-- Queue the notice $3 that ends the background work of agent $1's task $2.
WITH task AS (
    UPDATE bridge_task_costs SET background_at = NULL
     WHERE ghost = $1 AND task = $2 AND background_at IS NOT NULL
    RETURNING *
)
INSERT INTO bridge_room_notices (notice_id, kind, room_id, ghost, sender, thread_root, context_key, first_job)
SELECT $3, 'over_budget', room_id, ghost, sender, thread_root, context_key, task FROM task
ON CONFLICT DO NOTHING;

-- name: report_stop
-- The notice $1 has ended background work. Post the text $5 as a failed turn of the agent's own, which
-- `!retry` can continue: the job $2, with message id $3, in conversation $4 and context $6.
WITH job AS (
    INSERT INTO bridge_delegations
           (job_id, a2a_message_id, event_id, origin, origin_name, room_id, ghost, sender, thread_root,
            context_key, caused_by, kind, expires, quiet, plain, state, intended, reason, result,
            reply_pending_at, retryable, nothing_ran, resets_at_ms, failure_kind, context_id)
    SELECT $2, $3, 'late:' || ghost || ':' || notice_id, 'late', ghost, room_id, ghost, sender,
           thread_root, $4, first_job, 'request', false, true,
           coalesce((SELECT plain FROM bridge_delegations WHERE job_id = n.first_job), false),
           'reply_pending', 'delivered', 'run_failed', $5, statement_timestamp(), true, false, 0, 'budget', $6
      FROM bridge_room_notices AS n WHERE notice_id = $1
    ON CONFLICT DO NOTHING
)
SELECT pg_notify('bridge_work', '');

-- name: read_today
-- For each agent since $1: the cost, and the tasks of which some calls have no price, or a guessed one.
SELECT ghost, sum(cost) AS cost, sum(unpriced)::bigint AS unpriced, sum(guessed)::bigint AS guessed FROM (
    SELECT ghost, cost, 0 AS unpriced, 0 AS guessed FROM bridge_usage WHERE starts_at >= $1
    UNION ALL
    SELECT ghost, 0, has_unpriced::integer, is_guess::integer FROM bridge_task_costs
     WHERE changed_at >= $1 AND (has_unpriced OR is_guess)
) AS today GROUP BY ghost;

-- name: purge
WITH counted AS (
    DELETE FROM bridge_counted_costs WHERE starts_at < statement_timestamp() - interval '90 days'
)
DELETE FROM bridge_task_costs WHERE changed_at < statement_timestamp() - interval '90 days';
