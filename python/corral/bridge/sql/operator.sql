-- Queries of the operator commands and metrics. None returns message content.

-- name: list
-- $1 states, or NULL for open and unresolved jobs; $2 limit
SELECT job_id, event_id, state, reason, room_id, ghost, attempts, failures, error_code, resolved_at,
       origin, origin_name, lease_owner IS NOT NULL AS leased,
       extract(epoch FROM statement_timestamp() - created_at)::float8 AS age_s
  FROM bridge_delegations
 WHERE CASE WHEN $1::text[] IS NULL
            THEN terminal_at IS NULL OR state IN ('ambiguous', 'dead') AND resolved_at IS NULL
            ELSE state = ANY ($1::text[]) END
 ORDER BY seq DESC LIMIT $2;

-- name: find
-- Find jobs by any related id. A transaction id can match several: one transaction may hold several
-- mentions, and a homeserver may reuse the id.
-- A merged message leads to the job that has its turn, and a retried one to its latest attempt.
-- `issue:12` leads to the latest job of that issue's tasks, and a task's own id to its latest.
SELECT coalesce(merged_into, job_id) AS job_id FROM bridge_delegations AS d
 WHERE $1 IN (job_id, a2a_message_id, task_id, primary_event_id, edit_event_id, notice_event_id)
    OR seq IN (SELECT max(seq) FROM bridge_delegations
                WHERE event_id = $1 AND retry_at IS NULL GROUP BY ghost)
    OR $1 = ANY (part_event_ids)
    OR job_id = (SELECT job_id FROM bridge_delegations
                  WHERE origin = 'schedule' AND origin_name = $1 ORDER BY seq DESC LIMIT 1)
    OR seq IN (SELECT max(job.seq) FROM bridge_issues AS i
                 JOIN bridge_delegations AS job ON job.issue = i.task_id
                WHERE $1 IN ('issue:' || i.number, i.task_id) AND job.origin IN ('issue', 'label')
                  AND job.retry_at IS NULL
                GROUP BY i.ghost, i.repository)
    OR transaction_id IN (SELECT id FROM bridge_appservice_transactions WHERE txn_id = $1)
    OR job_id IN (SELECT job_id FROM bridge_webhook_deliveries WHERE delivery_id = $1)
    OR EXISTS (SELECT FROM bridge_delegation_controls AS c
                WHERE c.job_id = d.job_id AND $1 IN (c.control_id, c.source_event, c.event_id)
                  -- An undelivered answer has a job of its own.
                  AND NOT EXISTS (SELECT FROM bridge_delegations WHERE job_id = c.control_id))
 GROUP BY 1 ORDER BY min(seq) LIMIT 20;

-- name: show
-- $2: whether jobs are ordered per conversation.
SELECT d.job_id, d.seq, d.event_id, d.room_id, d.ghost, d.sender, d.thread_root, d.traceparent,
       d.state, d.intended, d.reason, d.error_code, d.generation, d.created_at, d.due_at,
       d.terminal_at, d.lease_owner, d.lease_expires_at, d.failures, d.recoveries,
       d.a2a_message_id, d.attempts, d.never_left, d.prepared_at, d.deadline_at, d.context_id,
       d.task_id, d.task_known_at, d.polls, d.input_generation, d.input_deadline_at,
       d.reply_pending_at, d.placeholder, d.primary_event_id, d.edit_event_id, d.part_event_ids,
       coalesce(d.notice_pending, CASE WHEN shared.done_at IS NULL THEN shared.kind END) AS notice_pending,
       coalesce(d.notice_event_id, shared.event_id) AS notice_event_id,
       d.queued_behind, d.resolved_at, d.resolved_note, d.resolved_by,
       ARRAY(SELECT event_id FROM bridge_delegations WHERE merged_into = d.job_id
              ORDER BY seq) AS merged,
       d.origin, d.origin_name, d.canceled_by, d.faults, d.cause, d.held, t.txn_id, t.epoch,
       (SELECT number FROM bridge_issues AS i WHERE i.task_id = d.issue) AS issue, d.issue AS issue_task,
       d.failed_job, d.retried_by, waiting.job_id AS waiting_retry, waiting.retry_at,
       d.wait_cause, d.cancel_due_at IS NOT NULL AS owes_cancellation,
       d.lease_expires_at > statement_timestamp() AS lease_valid,
       extract(epoch FROM d.due_at - statement_timestamp())::float8 AS due_in_s,
       extract(epoch FROM statement_timestamp() - d.created_at)::float8 AS age_s,
       (SELECT older.job_id FROM bridge_delegations AS older
         WHERE older.terminal_at IS NULL AND older.seq < d.seq AND bridge_queues_behind(d, older)
           AND coalesce(older.moved_to, older.room_id) = coalesce(d.moved_to, d.room_id)
           AND d.state = 'pending' AND d.lease_owner IS NULL
           AND (NOT $2 OR older.ghost = d.ghost AND bridge_context_thread(older.context_key)
                                                    = bridge_context_thread(d.context_key))
         ORDER BY older.ghost <> d.ghost, older.context_key IS DISTINCT FROM d.context_key, older.seq
         LIMIT 1) AS waits_for
  FROM bridge_delegations AS d
  LEFT JOIN bridge_appservice_transactions AS t ON t.id = d.transaction_id
  LEFT JOIN bridge_room_notices AS shared ON shared.notice_id = d.withdrawn_by
  LEFT JOIN bridge_delegations AS waiting
    ON waiting.terminal_at IS NULL AND waiting.retry_at IS NOT NULL
   AND d.job_id IN (waiting.job_id, waiting.failed_job)
 WHERE d.job_id = $1;

-- name: controls
SELECT control_id, kind, source_event, slot, sender, state, error_code, event_id, created_at,
       prepared_at, terminal_at, input_generation
  FROM bridge_delegation_controls WHERE job_id = $1 ORDER BY seq;

-- name: resolve
UPDATE bridge_delegations
   SET resolved_at = statement_timestamp(), resolved_note = $2, resolved_by = $3,
       generation = generation + 1
 WHERE job_id = $1 AND state IN ('ambiguous', 'dead') AND resolved_at IS NULL
RETURNING state;

-- name: gauges
-- A job that only waits for an agent's work or question on an older one has no age, nor has a
-- waiting retry or a dependent message.
SELECT state, count(*) AS jobs,
       coalesce(extract(epoch FROM statement_timestamp() - min(created_at) FILTER (
           WHERE state <> 'pending' OR error_code IS NOT NULL
              OR retry_at IS NULL AND wait_cause IS DISTINCT FROM 'behind_failure' AND NOT EXISTS (
               SELECT FROM bridge_delegations AS older
                WHERE older.terminal_at IS NULL AND older.room_id = d.room_id AND older.seq < d.seq
                  AND older.state IN ('awaiting_task', 'awaiting_input')
                  AND bridge_queues_behind(d, older)))), 0)::float8 AS oldest_s
  FROM bridge_delegations AS d WHERE terminal_at IS NULL GROUP BY state;

-- name: unresolved
SELECT state, count(*) AS jobs FROM bridge_delegations
 WHERE state IN ('ambiguous', 'dead') AND resolved_at IS NULL GROUP BY state;

-- name: failed_runs
SELECT ghost, failures FROM bridge_failed_runs;

-- name: conflicts
SELECT coalesce(sum(times), 0)::bigint FROM bridge_transaction_conflicts;

-- name: count_pulls
-- A pull request is first counted when its task has ended, because the model is known only then.
WITH pulls AS (
    SELECT i.repository, i.pull_number AS number, (array_agg(i.ghost ORDER BY i.seq))[1] AS ghost,
           (array_agg(i.model_name ORDER BY i.seq))[1] AS model,
           coalesce(bool_or(f.pull_lifecycle = 'merged'), false) AS was_merged,
           coalesce(bool_or(f.pull_lifecycle = 'closed'), false) AS was_closed,
           round(coalesce(sum(total.cost), 0)::numeric, 6)::float8 AS cost
      FROM bridge_issues AS i
      LEFT JOIN bridge_issue_facts AS f ON (f.task_id, f.pull_number) = (i.task_id, i.pull_number)
     CROSS JOIN LATERAL bridge_issue_cost(i.ghost, i.task_id, i.job_id) AS total
     WHERE i.pull_number IS NOT NULL AND i.state = 'ended'
     GROUP BY 1, 2
)
INSERT INTO bridge_counted_pulls AS c
SELECT p.* FROM pulls AS p LEFT JOIN bridge_counted_pulls AS known USING (repository, number)
 WHERE known.cost IS NULL OR p.cost > known.cost OR p.was_merged > known.was_merged OR p.was_closed > known.was_closed
 ORDER BY p.repository, p.number
ON CONFLICT (repository, number) DO UPDATE
   SET was_merged = c.was_merged OR excluded.was_merged, was_closed = c.was_closed OR excluded.was_closed,
       cost = greatest(c.cost, excluded.cost);

-- name: pull_totals
SELECT ghost, model, event, count(*) FILTER (WHERE has_happened) AS pulls,
       coalesce(sum(cost::numeric) FILTER (WHERE has_happened), 0)::float8 AS cost
  FROM bridge_counted_pulls,
       LATERAL (VALUES ('opened', true), ('merged', was_merged), ('closed', was_closed)) AS events (event, has_happened)
 GROUP BY 1, 2, 3;
