-- State transitions of a leased job. Each one is fenced by the worker's id ($2) and the generation
-- that it last saw ($3), increments the generation and returns the row. No row means that the lease
-- is lost. All times come from the database's clock.

-- name: read
SELECT * FROM bridge_delegations WHERE job_id = $1;

-- name: lock
-- Run before a statement that must see every control: the intake adds them under the same lock.
SELECT FROM bridge_delegations WHERE job_id = $1 FOR UPDATE;

-- name: release
-- $5: the due time that the worker last saw. If a new control has changed it, the change is kept.
UPDATE bridge_delegations
   SET generation = generation + 1, lease_owner = NULL, lease_expires_at = NULL,
       due_at = CASE WHEN due_at = $5 THEN statement_timestamp() + $4::interval ELSE due_at END
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
RETURNING *;

-- name: failed
-- Release the job after a retryable failure. $4 backoff delay, $5 failures to count, $7 how many of
-- those are not caused by an outage.
UPDATE bridge_delegations
   SET generation = generation + 1, lease_owner = NULL, lease_expires_at = NULL,
       failures = failures + $5, faults = faults + $7, error_code = $6,
       due_at = statement_timestamp() + $4::interval
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
RETURNING *;

-- name: followers
SELECT later.* FROM bridge_delegations AS head
  JOIN bridge_delegations AS later
    ON later.terminal_at IS NULL AND later.room_id = head.room_id AND later.seq > head.seq
   AND later.ghost = head.ghost AND later.context_key IS NOT DISTINCT FROM head.context_key
 WHERE head.job_id = $1 AND later.state = 'pending' AND later.retry_at IS NULL
   AND later.wait_cause IS DISTINCT FROM 'behind_failure' ORDER BY later.seq;

-- name: corrections
SELECT * FROM bridge_delegations
 WHERE steers = $1 AND state = 'pending' AND steering IN ('wanted', 'sent')
   AND wait_cause IS DISTINCT FROM 'behind_failure' ORDER BY seq;

-- name: steerable
UPDATE bridge_delegations SET generation = generation + 1, steerable = true
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
RETURNING *;

-- name: merge
-- End the jobs $4, at generations $5, as merged into this one, which gets the prompt $6 and the
-- files $7. If one of them was edited, cancelled or claimed meanwhile, nothing is merged.
WITH free AS MATERIALIZED (
    SELECT job_id FROM bridge_delegations AS d
     WHERE (job_id, generation) IN (SELECT * FROM unnest($4::text[], $5::bigint[]))
       AND state = 'pending' AND lease_owner IS NULL AND steering IS DISTINCT FROM 'sent'
       AND NOT EXISTS (SELECT FROM bridge_delegation_controls WHERE job_id = d.job_id)
       FOR UPDATE SKIP LOCKED
), complete AS (
    SELECT count(*) = cardinality($4::text[]) AS ok FROM free
), job AS (
    UPDATE bridge_delegations
       SET generation = generation + 1,
           prompt = CASE WHEN (SELECT ok FROM complete) THEN $6 ELSE prompt END,
           attachments = CASE WHEN (SELECT ok FROM complete) THEN $7 ELSE attachments END
     WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND state = 'pending'
    RETURNING *
), merged AS (
    UPDATE bridge_delegations AS d
       SET state = 'denied', reason = 'merged', merged_into = $1, prompt = NULL,
           generation = generation + 1, terminal_at = statement_timestamp()
     WHERE job_id IN (SELECT free.job_id FROM free, job, complete WHERE ok)
    RETURNING bridge_link(d, '{}')
)
SELECT * FROM job;

-- name: prepare
-- Start an attempt: the message now counts as possibly sent. The first attempt sets the deadline,
-- and so does one after a wait.
UPDATE bridge_delegations
   SET generation = generation + 1, state = 'a2a_prepared', attempts = attempts + 1,
       prepared_at = coalesce(CASE WHEN wait_cause IS NULL THEN prepared_at END,
                              statement_timestamp()),
       deadline_at = coalesce(CASE WHEN wait_cause IS NULL THEN deadline_at END,
                              statement_timestamp() + $4::interval),
       context_id = $5
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
   AND state IN ('pending', 'a2a_prepared') AND attempts = never_left
RETURNING *;

-- name: never_left
-- Record that the latest attempt was not sent, and release the job. $4 delay, $5 failures to count.
UPDATE bridge_delegations
   SET generation = generation + 1, never_left = attempts, failures = failures + $5,
       error_code = $6, lease_owner = NULL, lease_expires_at = NULL,
       due_at = statement_timestamp() + $4::interval
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
   AND state = 'a2a_prepared' AND attempts > never_left
RETURNING *;

-- name: unsent
-- Likewise, but keep the lease, to record what the job waits for.
UPDATE bridge_delegations SET generation = generation + 1, never_left = attempts
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
   AND state = 'a2a_prepared' AND attempts > never_left
RETURNING *;

-- name: context_refused
-- The agent rejected our context id without starting. The next attempt begins, without one.
UPDATE bridge_delegations
   SET generation = generation + 1, never_left = attempts, attempts = attempts + 1, context_id = NULL
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
   AND state = 'a2a_prepared' AND attempts > never_left
RETURNING *;

-- name: task_known
-- The agent has a webhook's payload now, so no poll need read it again.
WITH job AS (
    UPDATE bridge_delegations
       SET generation = generation + 1, state = 'awaiting_task', task_id = $4, context_id = $5,
           task_known_at = statement_timestamp(), failures = 0, faults = 0, error_code = NULL,
           attachments = CASE WHEN origin = 'message' THEN attachments END
     WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND state = 'a2a_prepared'
    RETURNING *
), conversation AS (
    INSERT INTO bridge_contexts AS c (room_id, ghost, context_id)
    SELECT coalesce(context_key, room_id), ghost, context_id FROM job WHERE context_id IS NOT NULL
    ON CONFLICT (room_id, ghost) DO UPDATE
       SET context_id = excluded.context_id, changed_at = statement_timestamp()
     WHERE c.context_id <> excluded.context_id
)
SELECT * FROM job;

-- name: adopt_task
-- Start to poll the task that the job was admitted with. $4 timeout.
UPDATE bridge_delegations
   SET generation = generation + 1, state = 'awaiting_task', task_known_at = statement_timestamp(),
       deadline_at = statement_timestamp() + $4::interval, failures = 0, faults = 0, error_code = NULL
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND state = 'pending'
RETURNING *;

-- name: polled
-- A successful poll resets the failure counts. $4: it has found news.
UPDATE bridge_delegations
   SET generation = generation + 1, polls = polls + 1, failures = 0, faults = 0, error_code = NULL,
       poll_failures = 0, active_at = CASE WHEN $4 THEN statement_timestamp() ELSE active_at END
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND state = 'awaiting_task'
RETURNING *;

-- name: not_started
-- A poll has found that the agent cannot start the task. The next ordinary poll clears the code.
UPDATE bridge_delegations
   SET generation = generation + 1, polls = polls + 1, failures = 0, faults = 0, poll_failures = 0,
       error_code = 'task_not_started'
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND state = 'awaiting_task'
RETURNING *;

-- name: wait
-- Begin a wait, or change its cause ($4). $5 its limit in seconds, $6 error code.
UPDATE bridge_delegations
   SET generation = generation + 1, wait_cause = $4, wait_limit_s = $5, error_code = $6,
       waiting_since = coalesce(waiting_since, statement_timestamp())
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND state <> 'reply_pending'
RETURNING *;

-- name: wait_ended
-- $4: the time that the task has from now, or NULL to keep its deadline.
UPDATE bridge_delegations
   SET generation = generation + 1, wait_cause = NULL, waiting_since = NULL, wait_limit_s = NULL,
       error_code = NULL, deadline_at = coalesce(statement_timestamp() + $4::interval, deadline_at),
       task_known_at = task_known_at + (statement_timestamp() - waiting_since)
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND wait_cause IS NOT NULL
RETURNING *;

-- name: slept
-- The host was suspended for $4, which is no run time.
UPDATE bridge_delegations
   SET generation = generation + 1, deadline_at = deadline_at + $4::interval,
       task_known_at = task_known_at + $4::interval, running_since = running_since + $4::interval,
       active_at = active_at + $4::interval
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND state = 'awaiting_task'
RETURNING *;

-- name: cancellation
-- $4 whether the abandoned task is still to be cancelled, $5 whether that was possibly sent, $6 what
-- the task had done.
UPDATE bridge_delegations
   SET generation = generation + 1, cancel_sent = $5, result = coalesce($6, result),
       cancel_due_at = CASE WHEN $4::boolean THEN statement_timestamp() END
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
RETURNING *;

-- name: hold
-- The task waits for an operator, for up to $4. Later jobs pass it, and the room gets the notice $5
-- with the text $6.
WITH job AS (
    UPDATE bridge_delegations
       SET generation = generation + 1, held = true, retryable = false,
           deadline_at = statement_timestamp() + $4::interval
     WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND state = 'awaiting_task'
    RETURNING *
), notice AS (
    INSERT INTO bridge_room_notices
           (notice_id, kind, room_id, ghost, sender, reply_to, thread_root, body, notify)
    SELECT $5, 'held', coalesce(moved_to, room_id), ghost, sender,
           CASE WHEN origin = 'message' AND moved_to IS NULL THEN event_id END,
           CASE WHEN moved_to IS NULL THEN thread_root END, $6, true
      FROM job
    ON CONFLICT DO NOTHING
), woken AS (
    SELECT pg_notify('bridge_work', '') FROM job
)
SELECT job.*, (SELECT count(*) FROM woken) AS woken FROM job;

-- name: explain_failure
-- Precedes `result`. $4 the cause, $5 whether `!retry` applies, $6 whether no work was done.
UPDATE bridge_delegations SET generation = generation + 1, cause = $4, retryable = $5, failed_early = $6
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
RETURNING *;

-- name: failure_facts
-- Precedes `result`.
UPDATE bridge_delegations SET generation = generation + 1, nothing_ran = $4, resets_at_ms = $5,
       failure_kind = $6
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
RETURNING *;

-- name: plan_retry
-- Precedes `result`.
UPDATE bridge_delegations SET generation = generation + 1, continue_at = $4, retry_history = $5,
       holds_queue = true
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
RETURNING *;

-- name: hold_queue
UPDATE bridge_delegations SET generation = generation + 1, holds_queue = true
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
RETURNING *;

-- name: caused_by
UPDATE bridge_delegations SET generation = generation + 1, caused_by = $4
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
RETURNING *;

-- name: become_notice
-- Precedes `result`. A follow-up turn that may not run is posted as its event's notice.
UPDATE bridge_delegations SET generation = generation + 1, origin = 'late'
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND attempts = never_left
RETURNING *;

-- name: defer
-- Release a follow-up turn, which leaves the queue until the job $4 has no waiting retry. It keeps
-- its rank among the turns. sql/dependents.sql requeues it.
UPDATE bridge_delegations
   SET generation = generation + 1, lease_owner = NULL, lease_expires_at = NULL, queued_behind = $4,
       request_seq = coalesce(request_seq, seq), wait_cause = 'behind_failure',
       waiting_since = statement_timestamp(), wait_limit_s = NULL
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND state = 'pending'
RETURNING *;

-- name: spent
-- Here and in `task_spent`, $2 is NULL for an ended job.
UPDATE bridge_delegations SET generation = generation + 1, cost = $4
 WHERE job_id = $1 AND lease_owner IS NOT DISTINCT FROM $2 AND generation = $3
RETURNING *;

-- name: task_spent
-- The task $4 has reached the total $5; $6 `has_unpriced`. The job is charged what no other was.
-- $7 is `is_guess`, and $8 the billed part of the total.
WITH known AS (
    INSERT INTO bridge_task_costs AS t (ghost, task, has_unpriced, is_guess, issue)
    SELECT ghost, $4, $6, $7, issue FROM bridge_delegations WHERE job_id = $1
    ON CONFLICT (ghost, task) DO UPDATE
       SET has_unpriced = t.has_unpriced OR $6, is_guess = t.is_guess OR $7,
           changed_at = statement_timestamp()
    RETURNING round(($5::float8 - t.cost)::numeric, 6)::float8 AS increase
), counted AS (
    INSERT INTO bridge_counted_costs AS c
    SELECT ghost, $4, date_bin('15 minutes', statement_timestamp(), 'epoch'), bridge_payer(d),
           origin NOT IN ('message', 'issue'), $8::float8, $7
      FROM bridge_delegations AS d, known WHERE job_id = $1 AND increase > 0 AND ($7 OR $8::float8 > 0)
    ON CONFLICT (ghost, task, starts_at, payer, unprompted) DO UPDATE
       SET billed_cost = greatest(c.billed_cost, excluded.billed_cost), is_guess = c.is_guess OR excluded.is_guess
)
UPDATE bridge_delegations AS d
   SET generation = generation + 1, cost_task = $4, cost = d.cost + greatest(0, increase)
  FROM known WHERE job_id = $1 AND lease_owner IS NOT DISTINCT FROM $2 AND generation = $3
RETURNING d.*;

-- name: poll_failed
UPDATE bridge_delegations
   SET generation = generation + 1, polls = polls + 1, failures = failures + 1, error_code = $4,
       poll_failures = poll_failures + 1
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND state = 'awaiting_task'
RETURNING *;

-- name: resumed
-- The task has moved past its latest question. If that was still open, the task's timeout resumes.
-- $4 to $6: message id, timestamp and files of the next question, if `ask` follows.
UPDATE bridge_delegations
   SET generation = generation + 1, resumed_generation = input_generation,
       state = CASE state WHEN 'awaiting_input' THEN 'awaiting_task' ELSE state END,
       deadline_at = coalesce(statement_timestamp() + deadline_left, deadline_at),
       deadline_left = NULL, input_deadline_at = NULL, result = NULL,
       question_id = $4, question_time = $5, artifacts = $6::bytea, poll_failures = 0
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
   AND state IN ('a2a_prepared', 'awaiting_task', 'awaiting_input')
RETURNING *;

-- name: ask
-- The task needs input: suspend its timeout and start the input timeout. The question is kept in
-- `result` until it has its own control. $8 whether it asks for a tool, $9 digests of its options.
WITH job AS (
    UPDATE bridge_delegations
       SET generation = generation + 1, state = 'awaiting_input',
           task_id = coalesce(task_id, $4), context_id = $5,
           task_known_at = coalesce(task_known_at, statement_timestamp()),
           result = $6, input_generation = input_generation + 1, asks_approval = $8, choices = $9,
           input_deadline_at = statement_timestamp() + $7::interval,
           deadline_left = greatest(deadline_at - statement_timestamp(), interval '0'),
           deadline_at = NULL, failures = 0, faults = 0, error_code = NULL
     WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
       AND state IN ('a2a_prepared', 'awaiting_task')
    RETURNING *
), conversation AS (
    INSERT INTO bridge_contexts AS c (room_id, ghost, context_id)
    SELECT coalesce(context_key, room_id), ghost, context_id FROM job WHERE context_id IS NOT NULL
    ON CONFLICT (room_id, ghost) DO UPDATE
       SET context_id = excluded.context_id, changed_at = statement_timestamp()
     WHERE c.context_id <> excluded.context_id
)
SELECT * FROM job;

-- name: extend_deadline
-- Follows `ask`. The suspended timeout has at least $4 left.
UPDATE bridge_delegations
   SET generation = generation + 1, deadline_left = greatest(deadline_left, $4::interval)
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND state = 'awaiting_input'
RETURNING *;

-- name: question
-- Move the question from `result` into a control ($4).
WITH job AS (
    UPDATE bridge_delegations
       SET generation = generation + 1, result = NULL
     WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
       AND state = 'awaiting_input' AND result IS NOT NULL
    RETURNING *
), added AS (
    INSERT INTO bridge_delegation_controls
           (control_id, job_id, kind, slot, input_generation, fingerprint, payload, message_id)
    SELECT $4, $1, 'question', input_generation, input_generation, $5::bytea, $6, $7 FROM job
    ON CONFLICT DO NOTHING
)
SELECT * FROM job;

-- name: answered
-- End a continuation ($4) with state $5 and error code $6, and resume the task's timeout.
WITH job AS (
    UPDATE bridge_delegations
       SET generation = generation + 1, state = 'awaiting_task', input_deadline_at = NULL,
           deadline_at = statement_timestamp() + deadline_left, deadline_left = NULL,
           task_known_at = statement_timestamp(), result = NULL, failures = 0, faults = 0
     WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND state = 'awaiting_input'
       AND EXISTS (SELECT FROM bridge_delegation_controls
                    WHERE control_id = $4 AND state = 'prepared')
    RETURNING *
), ended AS (
    UPDATE bridge_delegation_controls
       SET state = $5, error_code = $6, payload = NULL, terminal_at = statement_timestamp()
     WHERE control_id = $4 AND job_id IN (SELECT job_id FROM job)
)
SELECT * FROM job;

-- name: next_task
-- The agent continues in a new task ($4).
UPDATE bridge_delegations
   SET generation = generation + 1, next_task_id = $4, resumed_generation = input_generation
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND state = 'awaiting_task'
RETURNING *;

-- name: result
-- Store the result before any of it is posted. $4 terminal state, $5 reason, $6 text, $7 artifacts,
-- $8 context id, $9 error code, $10 task id.
WITH job AS (
    UPDATE bridge_delegations
       SET generation = generation + 1, state = 'reply_pending', intended = $4, reason = $5,
           result = $6, artifacts = $7::bytea, context_id = coalesce($8, context_id),
           error_code = $9, task_id = coalesce(task_id, $10), prompt = NULL,
           reply_pending_at = statement_timestamp(), failures = 0, faults = 0,
           input_deadline_at = NULL, deadline_left = NULL
     WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
       AND state IN ('pending', 'a2a_prepared', 'awaiting_task', 'awaiting_input')
    RETURNING *
), conversation AS (
    INSERT INTO bridge_contexts AS c (room_id, ghost, context_id)
    SELECT coalesce(context_key, room_id), ghost, $8 FROM job WHERE $8::text IS NOT NULL
    ON CONFLICT (room_id, ghost) DO UPDATE
       SET context_id = excluded.context_id, changed_at = statement_timestamp()
     WHERE c.context_id <> excluded.context_id
)
SELECT * FROM job;

-- name: placeholder_planned
-- Committed before posting, so that a retry knows that the first event is a placeholder.
UPDATE bridge_delegations
   SET generation = generation + 1, placeholder = true
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
   AND state IN ('a2a_prepared', 'awaiting_task', 'awaiting_input') AND primary_event_id IS NULL
RETURNING *;

-- name: placeholder_found
-- It was posted after the backup from which this row comes.
UPDATE bridge_delegations
   SET generation = generation + 1, placeholder = true, primary_event_id = $4, faults = 0
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
   AND state = 'reply_pending' AND primary_event_id IS NULL
RETURNING *;

-- name: primary_sent
UPDATE bridge_delegations
   SET generation = generation + 1, primary_event_id = $4, faults = 0
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND primary_event_id IS NULL
RETURNING *;

-- name: step
UPDATE bridge_delegations
   SET generation = generation + 1, step = $4
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND state = 'awaiting_task'
RETURNING *;

-- name: progress_sent
-- $4: empty before the message is sent, and then its event id.
UPDATE bridge_delegations
   SET generation = generation + 1, progress_event_id = $4
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND coalesce(progress_event_id, '') = ''
RETURNING *;

-- name: partial_edit
-- $4: the edit's transaction id before it is sent, and NULL after the homeserver has confirmed it.
UPDATE bridge_delegations
   SET generation = generation + 1, partial_txn_id = $4
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
   AND state IN ('awaiting_task', 'awaiting_input', 'reply_pending')
RETURNING *;

-- name: edit_sent
UPDATE bridge_delegations
   SET generation = generation + 1, edit_event_id = $4, faults = 0
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
   AND state = 'reply_pending' AND edit_event_id IS NULL
RETURNING *;

-- name: part_sent
-- $5: the number of parts sent before this one.
UPDATE bridge_delegations
   SET generation = generation + 1, part_event_ids = part_event_ids || $4::text, faults = 0
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
   AND state = 'reply_pending' AND cardinality(part_event_ids) = $5
RETURNING *;

-- name: replaced
-- Replace an undeliverable result. $4 new terminal state, $5 reason, $6 error code.
UPDATE bridge_delegations
   SET generation = generation + 1, intended = $4, reason = $5, error_code = $6,
       result = NULL, artifacts = NULL, faults = 0
 WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND state = 'reply_pending'
RETURNING *;

-- name: finish
-- Enter the terminal state: clear the content, end open controls and release the lease.
WITH job AS (
    UPDATE bridge_delegations
       SET generation = generation + 1, state = intended, terminal_at = statement_timestamp(),
           prompt = NULL, result = NULL, artifacts = NULL,
           lease_owner = NULL, lease_expires_at = NULL, failures = 0, faults = 0, deadline_at = NULL
     WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND state = 'reply_pending'
    RETURNING *
), ended AS (
    UPDATE bridge_delegation_controls
       SET state = 'dead', error_code = coalesce(error_code, 'job_ended'), payload = NULL,
           terminal_at = statement_timestamp()
     WHERE job_id IN (SELECT job_id FROM job) AND terminal_at IS NULL
), woken AS (
    SELECT pg_notify('bridge_work', '') FROM job
)
SELECT job.*, (SELECT count(*) FROM woken) AS woken FROM job;

-- name: deny
-- End a job that has not been sent, with the reason $4. Its notice is posted out of turn.
WITH job AS (
    UPDATE bridge_delegations
       SET generation = generation + 1, state = 'denied', reason = $4, notice_pending = $4,
           terminal_at = statement_timestamp(), due_at = statement_timestamp(), prompt = NULL,
           lease_owner = NULL, lease_expires_at = NULL, failures = 0, faults = 0
     WHERE job_id = $1 AND lease_owner = $2 AND generation = $3 AND state = 'pending'
    RETURNING *
), ended AS (
    UPDATE bridge_delegation_controls
       SET state = 'dead', error_code = coalesce(error_code, 'job_ended'), payload = NULL,
           terminal_at = statement_timestamp()
     WHERE job_id IN (SELECT job_id FROM job) AND terminal_at IS NULL
), woken AS (
    SELECT pg_notify('bridge_work', '') FROM job
)
SELECT job.*, (SELECT count(*) FROM woken) AS woken FROM job;

-- name: controls
SELECT * FROM bridge_delegation_controls WHERE job_id = $1 ORDER BY seq;

-- name: control_add
-- $4 id, $5 kind, $6 slot, $7 fingerprint, $8 payload, $9 transaction id, $10 limit per job
WITH job AS (
    UPDATE bridge_delegations SET generation = generation + 1
     WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
    RETURNING *
), added AS (
    INSERT INTO bridge_delegation_controls
           (control_id, job_id, kind, slot, input_generation, fingerprint, payload, message_id)
    SELECT $4, $1, $5, $6, input_generation, $7::bytea, $8, $9 FROM job
     WHERE (SELECT count(*) FROM bridge_delegation_controls WHERE job_id = $1) < $10
    ON CONFLICT DO NOTHING
)
SELECT * FROM job;

-- name: control_prepare
WITH job AS (
    UPDATE bridge_delegations SET generation = generation + 1
     WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
       AND EXISTS (SELECT FROM bridge_delegation_controls
                    WHERE control_id = $4 AND job_id = $1 AND state = 'pending')
    RETURNING *
), prepared AS (
    UPDATE bridge_delegation_controls
       SET state = 'prepared', prepared_at = statement_timestamp()
     WHERE control_id = $4 AND job_id IN (SELECT job_id FROM job)
)
SELECT * FROM job;

-- name: control_again
-- The call of a control ($4) was not sent: reset the control to pending and release the job. $5
-- backoff delay, $6 failures to count, $7 error code.
WITH job AS (
    UPDATE bridge_delegations
       SET generation = generation + 1, lease_owner = NULL, lease_expires_at = NULL,
           failures = failures + $6, error_code = $7,
           due_at = statement_timestamp() + $5::interval
     WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
       AND EXISTS (SELECT FROM bridge_delegation_controls
                    WHERE control_id = $4 AND job_id = $1 AND state = 'prepared')
    RETURNING *
), unprepared AS (
    UPDATE bridge_delegation_controls SET state = 'pending', prepared_at = NULL
     WHERE control_id = $4 AND job_id IN (SELECT job_id FROM job)
)
SELECT * FROM job;

-- name: control_end
-- $4 control id, $5 terminal state, $6 error code, $7 id of the posted event
WITH job AS (
    UPDATE bridge_delegations SET generation = generation + 1
     WHERE job_id = $1 AND lease_owner = $2 AND generation = $3
       AND EXISTS (SELECT FROM bridge_delegation_controls
                    WHERE control_id = $4 AND job_id = $1 AND terminal_at IS NULL)
    RETURNING *
), ended AS (
    UPDATE bridge_delegation_controls
       SET state = $5, error_code = $6, event_id = coalesce(event_id, $7), payload = NULL,
           terminal_at = statement_timestamp()
     WHERE control_id = $4 AND job_id IN (SELECT job_id FROM job)
)
SELECT * FROM job;

-- name: add_notice
-- Queue a room notice ($2) of kind $3 about the job. It changes no job, so it needs no fence.
INSERT INTO bridge_room_notices (notice_id, kind, room_id, ghost, sender, reply_to, thread_root)
SELECT $2, $3, room_id, ghost, sender, CASE WHEN origin = 'message' THEN event_id END, thread_root
  FROM bridge_delegations WHERE job_id = $1
ON CONFLICT DO NOTHING;

-- name: has_other_question
-- Whether the job's sender has another open question in its room.
SELECT EXISTS (SELECT FROM bridge_delegations AS d JOIN bridge_delegations AS other
                   ON other.terminal_at IS NULL AND other.state = 'awaiting_input'
                  AND other.job_id <> d.job_id AND other.sender = d.sender
                  AND coalesce(other.moved_to, other.room_id) = coalesce(d.moved_to, d.room_id)
                WHERE d.job_id = $1);

-- name: conversation
-- A task's key names its context, which continues none of the chat's.
SELECT coalesce(bridge_task_context(d.context_key), c.context_id) AS context_id,
       (SELECT l.context_id FROM bridge_lineages AS l
         WHERE l.context_key = split_part(coalesce(d.context_key, d.room_id), E'\n', 1)
           AND l.ghost = d.ghost AND bridge_task_context(d.context_key) IS NULL) AS lineage
  FROM bridge_delegations AS d
  LEFT JOIN bridge_contexts AS c ON c.room_id = coalesce(d.context_key, d.room_id) AND c.ghost = d.ghost
 WHERE d.job_id = $1;

-- name: is_mode_changed
-- Whether anybody has chosen a mode in the conversation since the request that the job retries.
-- An attempt that has worked had the request's mode, and may have left it for a stricter one.
SELECT EXISTS (
    SELECT FROM bridge_delegations WHERE job_id = $1 AND retry_history && '{progress,kill}'
    UNION ALL
    SELECT FROM bridge_delegations AS d
      JOIN bridge_delegations AS first ON first.job_id = d.retry_of
      JOIN bridge_delegations AS later ON later.seq > first.seq AND later.ghost = d.ghost
     WHERE d.job_id = $1 AND later.commands && '{mode,plan}' AND NOT later.only_shows
       AND later.retry_of IS DISTINCT FROM d.retry_of
       AND (later.attempts > 0 OR later.steering IN ('sent', 'accepted', 'unknown'))
       AND (later.failed_job IS NULL OR later.request_seq > first.seq)
       AND bridge_conversation_key(later) IN (bridge_conversation_key(d), d.moved_to));

-- name: clocks
-- Seconds until each deadline (negative once it has passed) and since each step, and whether a
-- cancellation waits.
SELECT extract(epoch FROM deadline_at - statement_timestamp())::float8 AS task_s,
       extract(epoch FROM input_deadline_at - statement_timestamp())::float8 AS input_s,
       extract(epoch FROM statement_timestamp() - created_at)::float8 AS since_created_s,
       extract(epoch FROM statement_timestamp() - prepared_at)::float8 AS since_prepared_s,
       extract(epoch FROM statement_timestamp() - task_known_at)::float8 AS since_task_s,
       extract(epoch FROM statement_timestamp() - reply_pending_at)::float8 AS since_reply_s,
       coalesce(extract(epoch FROM statement_timestamp() - waiting_since), 0)::float8 AS waited_s,
       EXISTS (SELECT FROM bridge_delegation_controls
                WHERE job_id = $1 AND kind = 'cancel' AND state = 'pending') AS cancel_pending
  FROM bridge_delegations WHERE job_id = $1;
