-- An automatic retry is a pending job, which the commit that ends the failed job inserts. It has
-- its request's event id. While it has `retry_at`, it has no prompt, no worker claims it, and no job
-- queues behind it. When it is due, its messages are read from the room, and it joins the queue.
-- Only then does it claim the failed job, so a `!retry` can still come first.

-- name: obstacles
-- A common table expression: what speaks against retrying each job of `failed`, if anything.
-- That has `job_id`, `is_kill`, `failed_at` and the conversation's `key`.
-- $1: the commands that leave a conversation's session. $2: the reasons of jobs that were no request.
obstacles AS (
    SELECT d.job_id, later.is_undecided, CASE
        WHEN d.retried_by IS NOT NULL
          OR EXISTS (SELECT FROM bridge_schedules AS s
                      WHERE s.retry_job IS NOT NULL AND s.state <> 'ended'
                        AND d.job_id = ANY (s.retry_job || s.retry_with)) THEN 'retried'
        WHEN d.canceled_by IS NOT NULL THEN 'stopped'
        WHEN d.origin = 'pull' AND bridge_is_follow_up_stopped(d) THEN 'stopped'
        WHEN d.origin = 'late' AND (
                 -- A person's last word on its task was a stop, and no request or `!retry`.
                 (SELECT t.canceled_by IS NOT NULL AND t.reason IS DISTINCT FROM 'answered'
                    FROM bridge_delegations AS t
                   WHERE bridge_first_job(t) = d.caused_by AND t.ghost = d.ghost
                     AND (t.origin <> 'late' AND t.start_by_ms IS NULL
                          OR t.canceled_by IS NOT NULL AND (t.origin <> 'late' OR t.holds_queue))
                   ORDER BY t.seq DESC LIMIT 1)
                 -- Or a stop has found no request, because the failure was still on its way.
                 OR EXISTS (SELECT FROM bridge_room_notices AS n
                             WHERE n.kind = 'nothing_to_cancel' AND n.created_at > failed.failed_at
                               AND n.sender = d.sender AND (n.any_agent OR n.ghost = d.ghost)
                               AND coalesce(n.context_key, n.room_id) = failed.key)) THEN 'stopped'
        WHEN d.created_at < (SELECT restored_at FROM bridge_storage) THEN 'restored'
        WHEN bridge_is_forge_work(d.origin) THEN NULL  -- a reply to it replaces none of its work
        WHEN strpos(failed.key, E'\n') > 0 AND (d.origin = 'late' OR bridge_task_context(failed.key) IS NULL)
          OR later.moves THEN 'moved'
        WHEN later.overtakes THEN 'overtaken'
        END AS obstacle
      FROM failed JOIN bridge_delegations AS d USING (job_id),
           LATERAL (
               SELECT bool_or(l.commands && $1::text[] AND NOT (l.only_shows OR was_queued)) AS moves,
                      -- A request that is still open may yet fail at the same limit or outage.
                      bool_or(is_request AND l.terminal_at IS NULL
                              AND l.wait_cause IS DISTINCT FROM 'behind_failure') AS is_undecided,
                      bool_or(is_request AND NOT was_queued AND (is_kill OR l.reason IS NOT NULL AND NOT (
                          l.failed_early AND l.continue_at IS NOT NULL))) AS overtakes
                 FROM bridge_delegations AS l,
                      LATERAL (SELECT l.origin = 'message' AND NOT (l.is_command OR l.only_shows)
                                      AS is_request,
                                      -- It was deferred, or will be when the failing job ends.
                                      l.queued_behind IS NOT NULL
                                      OR d.terminal_at IS NULL AND l.state = 'pending'
                                      AS was_queued) AS kind
                WHERE l.seq > d.seq AND l.ghost = d.ghost AND l.origin <> 'late'
                  AND coalesce(l.context_key, l.room_id) IN (failed.key, failed.moved_to)
                  AND l.start_by_ms IS NULL AND (l.reason IS NULL OR l.reason <> ALL ($2::text[]))
                  -- A message that was withdrawn before it was sent has changed nothing.
                  AND (l.reason = 'canceled' AND l.attempts = 0 AND l.steering IS NULL) IS NOT TRUE
           ) AS later
)

-- name: one_job
-- The job $3, which is failing now. $4: at a kill. $5: the Unix time of that.
failed AS (
    SELECT job_id, $4::boolean AS is_kill, bridge_conversation_key(d) AS key, moved_to,
           to_timestamp($5::bigint / 1000.0) AS failed_at
      FROM bridge_delegations AS d WHERE job_id = $3
)

-- name: read_prospects
SELECT obstacle, statement_timestamp() - bridge_requested_at(d) AS age
  FROM obstacles JOIN bridge_delegations AS d USING (job_id);

-- name: has_retry
-- Whether the task $1 of agent $2 has a retry that is planned, waits or runs.
SELECT EXISTS (
    SELECT FROM bridge_delegations AS d
     WHERE terminal_at IS NULL AND bridge_first_job(d) = $1 AND ghost = $2 AND canceled_by IS NULL
       AND (continue_at IS NOT NULL OR retry_of IS NOT NULL AND state <> 'reply_pending')
    UNION ALL
    SELECT FROM bridge_schedules AS s JOIN bridge_delegations AS d ON d.job_id = s.retry_job
     WHERE s.state = 'active' AND bridge_first_job(d) = $1 AND d.ghost = $2);

-- name: is_announced
-- Whether an agent's own turn has failed with the kind $2 since the message of job $1 was written,
-- and its notice tells the same sender of a retry.
SELECT EXISTS (
    SELECT FROM bridge_delegations AS d
      JOIN bridge_delegations AS own ON own.seq > d.seq AND own.ghost = d.ghost AND own.sender = d.sender
     WHERE d.job_id = $1 AND own.origin = 'late' AND own.continue_at IS NOT NULL AND own.failure_kind = $2
       AND bridge_conversation_key(own) = bridge_conversation_key(d));

-- name: stored_jobs
failed AS (
    SELECT failed_job AS job_id, retry_history[cardinality(retry_history)] = 'kill' AS is_kill,
           bridge_conversation_key(d) AS key, moved_to,
           (SELECT created_at FROM bridge_delegations WHERE job_id = d.failed_job) AS failed_at
      FROM bridge_delegations AS d WHERE terminal_at IS NULL AND retry_at IS NOT NULL
)

-- name: list_waiting
-- A conversation's retries run one at a time, in the order of their tasks, because each may fail
-- and wait again. One may be $3 late, not counting the time that it waits for those.
-- A message that has waited for an agent's own turn fails with it, and so follows that turn's retry.
SELECT w.*, bridge_conversation_key(w) AS key, f.failed_early,
       EXISTS (SELECT FROM bridge_delegations
                WHERE terminal_at IS NULL AND queued_behind = f.job_id) AS has_dependents,
       is_next AND w.retry_at <= statement_timestamp() AS is_due,
       coalesce(obstacle, CASE
           WHEN w.canceled_by IS NOT NULL THEN 'stopped'
           -- The retry of an agent's own turn gives way to another one of its task.
           WHEN EXISTS (SELECT FROM bridge_delegations AS t
                         WHERE t.terminal_at IS NULL AND t.retry_of IS NOT NULL AND t.ghost = w.ghost
                           AND t.state <> 'reply_pending' AND bridge_first_job(t) = w.caused_by
                           AND (t.caused_by IS NULL OR t.seq > w.seq)) THEN 'retried'
           WHEN f.failed_early AND w.caused_by IS NULL AND ahead.has_given_up THEN 'unfinished'
           WHEN is_next AND greatest(w.retry_at, ahead.ended_at) < statement_timestamp() - $3::interval
               THEN 'late' END) AS obstacle
  FROM obstacles AS o
  JOIN bridge_delegations AS f USING (job_id)
  JOIN bridge_delegations AS w ON w.failed_job = o.job_id AND w.terminal_at IS NULL,
       LATERAL (SELECT coalesce((SELECT seq FROM bridge_delegations WHERE job_id = w.caused_by),
                                w.request_seq) AS seq) AS task,
       LATERAL (
           SELECT bool_or(terminal_at IS NULL) AS is_open,
                  max(terminal_at) FILTER (WHERE attempts > 0) AS ended_at,
                  -- The retry of an own turn of this sender's has ended unfinished, and none follows.
                  bool_or(caused_by IS NOT NULL AND sender = w.sender AND terminal_at > w.created_at
                          AND reason NOT IN ('answered', 'nothing_to_report') AND continue_at IS NULL
                          AND retried_by IS NULL AND cause IS DISTINCT FROM 'retried') AS has_given_up
             FROM bridge_delegations AS a
            WHERE a.failed_job IS NOT NULL AND a.ghost = w.ghost
              AND bridge_conversation_key(a) = bridge_conversation_key(w)
              AND (coalesce((SELECT seq FROM bridge_delegations WHERE job_id = a.caused_by),
                            a.request_seq), a.request_seq) < (task.seq, w.request_seq)
       ) AS ahead,
       LATERAL (
           SELECT (ahead.is_open OR o.is_undecided) IS NOT TRUE AND NOT EXISTS (
                      -- An earlier task's failure has no retry job until its notice is posted.
                      SELECT FROM bridge_delegations AS a
                       WHERE a.terminal_at IS NULL AND a.continue_at IS NOT NULL AND a.ghost = w.ghost
                         AND bridge_conversation_key(a) = bridge_conversation_key(w)
                         AND coalesce((SELECT seq FROM bridge_delegations WHERE job_id = a.caused_by),
                                      a.request_seq, a.seq) < task.seq) AS is_next
       ) AS turn
 WHERE w.retry_at IS NOT NULL
 ORDER BY task.seq, w.request_seq;

-- name: lock_waiting
SELECT FROM bridge_delegations WHERE terminal_at IS NULL AND retry_at IS NOT NULL FOR UPDATE;

-- name: store
-- Insert the job $2, with message id $3, to retry the job $1 at $4. $5: its messages.
-- A turn that the agent started has no message, so its notice stands in. Release 0.7 kept no history.
-- The retry of a follow-up turn or an issue task keeps its origin.
WITH failed AS (
    UPDATE bridge_delegations AS d
       SET resolved_at = CASE state WHEN 'ambiguous' THEN statement_timestamp() END,
           resolved_by = 'the bridge', resolved_note = 'its automatic retry is job ' || $2
     WHERE job_id = $1 AND retried_by IS NULL AND reason IN ('run_failed', 'task_interrupted')
       AND (origin = 'message' OR bridge_is_forge_work(origin) OR primary_event_id IS NOT NULL)
    RETURNING d.*, nullif(bridge_conversation_key(d), room_id) AS key, bridge_is_forge_work(origin) AS is_forge_work
)
INSERT INTO bridge_delegations
       (job_id, a2a_message_id, event_id, room_id, moved_to, ghost, sender, thread_root, context_key,
        traceparent, plain, separate, kind, commands, retry_of, retry_events, failed_job, request_seq,
        retry_at, start_by_ms, continuations, retry_history, wait_cause, waiting_since, caused_by,
        holds_queue, origin, origin_name, quiet, context_id, pull, pull_event, audience, issue)
SELECT $2, $3, CASE origin WHEN 'late' THEN primary_event_id ELSE event_id END, room_id, moved_to,
       ghost, sender, thread_root, key, traceparent, plain, separate, coalesce(kind, 'request'),
       commands, coalesce(retry_of, job_id), $5, job_id, coalesce(request_seq, seq), $4, 0,
       continuations + 1,
       coalesce(nullif(retry_history, '{}'),
                array_fill(CASE WHEN resets_at_ms > 0 THEN 'limit' ELSE 'kill' END,
                           ARRAY[continuations + 1])),
       'automatic_retry', statement_timestamp(), caused_by, true,
       CASE WHEN is_forge_work THEN origin ELSE 'message' END, CASE WHEN is_forge_work THEN origin_name END,
       origin = 'pull', CASE WHEN is_forge_work THEN context_id END, pull, pull_event, audience, issue
  FROM failed
ON CONFLICT DO NOTHING;

-- name: take_schedules
WITH taken AS (
    DELETE FROM bridge_schedules WHERE is_automatic AND state <> 'ended' RETURNING *
)
SELECT d.job_id, coalesce(taken.next_at, d.continue_at, statement_timestamp())
  FROM taken JOIN bridge_delegations AS d ON d.job_id = ANY (taken.retry_job || taken.retry_with);

-- name: enqueue
-- Give the waiting job $1 the prompt $2 and the files $3. It expires after $4. Other jobs have passed
-- it and may be running, so it goes to the end of the queue.
UPDATE bridge_delegations
   SET seq = DEFAULT, created_at = statement_timestamp(), due_at = statement_timestamp(),
       prompt = $2, attachments = $3, retry_at = NULL, wait_cause = NULL, waiting_since = NULL,
       start_by_ms = extract(epoch FROM statement_timestamp() + $4::interval) * 1000,
       generation = generation + 1
 WHERE job_id = $1 AND state = 'pending' AND retry_at IS NOT NULL
RETURNING pg_notify('bridge_work', '');

-- name: end
-- $2 reason, $3 cause
UPDATE bridge_delegations
   SET state = 'denied', reason = $2, cause = $3, terminal_at = statement_timestamp(),
       generation = generation + 1
 WHERE job_id = $1 AND state = 'pending' AND retry_at IS NOT NULL;

-- name: add_notice
INSERT INTO bridge_room_notices (notice_id, kind, room_id, ghost, sender, thread_root, body, named_jobs,
                                 notify)
SELECT $2, 'schedule', coalesce(moved_to, room_id), ghost, sender,
       CASE WHEN moved_to IS NULL THEN thread_root END, $3, $4, $5
  FROM bridge_delegations WHERE job_id = $1
ON CONFLICT DO NOTHING;

-- name: release_pulls
-- The runner holds a pull request's events back for a retry. Tell it that the job $1 ends its task.
INSERT INTO bridge_room_notices (notice_id, kind, room_id, ghost, sender, first_job)
SELECT 'dropped-' || job_id, 'retry_dropped', coalesce(moved_to, room_id), ghost, sender, bridge_first_job(d)
  FROM bridge_delegations AS d
 WHERE job_id = $1 AND EXISTS (SELECT FROM bridge_pulls WHERE ghost = d.ghost)
ON CONFLICT DO NOTHING;

-- name: reopen_failure
UPDATE bridge_delegations
   SET continue_at = NULL, resolved_at = NULL, resolved_by = NULL, resolved_note = NULL
 WHERE job_id = $1;

-- name: drop_follow_up
-- The waiting job $1 reads its failed job's messages, so both lose the message $2.
UPDATE bridge_delegations SET retry_events = array_remove(retry_events, $2)
 WHERE job_id IN ($1, (SELECT failed_job FROM bridge_delegations WHERE job_id = $1));

-- name: accept_edit
-- The message $1 to agent $2 from sender $3. The new generation fences a read of the old text.
-- A job that is posting its notice keeps its worker.
UPDATE bridge_delegations SET generation = generation + (retry_at IS NOT NULL)::integer
 WHERE terminal_at IS NULL AND (retry_at IS NOT NULL OR continue_at IS NOT NULL)
   AND $1 = ANY (event_id || retry_events) AND ghost = $2 AND sender = $3
RETURNING true;
