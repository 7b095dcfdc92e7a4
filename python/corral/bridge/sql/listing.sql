-- Jobs as rows of `corral messages`. A query is `matching`, then one of the other statements.
-- See corral.core.diagnosis.listing.

-- name: matching
-- $1 state, $2 origin, $3 sender, $4 room, $5 agent, $6 attention, $7 only open jobs, $8 since,
-- $9 until, $10 held tasks, $11 how long a failure is shown, $12 stalled after, $13 overdue after,
-- $14 blocked tasks, $15 dismissed requests, $16 the text to search for, $17 its number
WITH requests AS (
    SELECT seq AS position, job_id AS id, created_at, terminal_at, input_deadline_at,
           CASE origin WHEN 'message' THEN 'matrix' WHEN 'label' THEN 'issue' ELSE origin END AS origin,
           -- A reply to an issue task, and its late output, are named after it too.
           CASE WHEN issue IS NOT NULL AND origin IN ('message', 'late')
                THEN (SELECT 'issue ' || number FROM bridge_issues WHERE bridge_issues.task_id = d.issue)
                ELSE origin_name END AS origin_name,
           CASE WHEN origin <> 'webhook' THEN nullif(sender, '') END AS sender,  -- not its approver
           room_id AS room, ghost AS agent, nullif(sender, '') AS answerer, issue,
           coalesce(CASE WHEN reason IN ('canceled', 'task_canceled') THEN 'stopped by ' || canceled_by END,
                    cause) AS cause,
           CASE
               WHEN terminal_at IS NOT NULL THEN CASE
                   -- A start that has found no clone or forge. Its task waits again.
                   WHEN reason = 'nothing_to_report' AND starts_with(error_code, 'issue_') THEN 'skipped'
                   WHEN reason IN ('answered', 'nothing_to_report') THEN 'answered'
                   WHEN state = 'ambiguous' OR reason IN ('task_unreachable', 'may_have_run')
                       THEN 'unknown'
                   WHEN failure_kind IN ('task_cap', 'budget') THEN 'cancelled'
                   WHEN state <> 'denied' OR reason IN (
                       'agent_refused', 'auth_required', 'attachment_unavailable', 'undecryptable',
                       'message_too_old', 'nobody_to_ask', 'owner_without_access', 'account_taken_back',
                       'queue_room_capacity_rejected', 'queue_global_capacity_rejected',
                       'queue_agent_capacity_rejected') THEN 'failed'
                   WHEN reason IN ('canceled', 'task_canceled', 'redacted', 'call_abandoned',
                                   'input_timeout', 'asker_gone') THEN 'cancelled'
                   WHEN reason = 'merged' THEN 'skipped'
                   ELSE 'refused' END
               WHEN held AND state = 'awaiting_task'
                 OR coalesce(next_task_id, task_id) = ANY ($10::text[]) THEN 'held'
               WHEN state = 'awaiting_input' THEN 'question'
               -- It keeps failing, or its worker is gone, or it has no activity for too long.
               -- A refused token or a full agent sets a code, but counts no failure.
               WHEN (greatest(failures, poll_failures) > 0
                     OR state <> 'reply_pending' AND error_code <> 'rate_limited'
                     OR error_code LIKE 'm\_%\_token') AND created_at < now() - $12::interval
                 OR state = 'awaiting_task' AND coalesce(next_task_id, task_id) = ANY ($14::text[])
                 OR state <> 'pending' AND greatest(due_at, lease_expires_at) < now() - $12::interval
                 -- The time in the queue and before an answer does not count.
                 OR state <> 'pending'
                AND coalesce(wait_cause, '') NOT IN ('busy', 'questions', 'conversation', 'terminal')
                AND greatest(created_at, prepared_at, task_known_at, active_at, reply_pending_at)
                    < now() - $13::interval THEN 'stuck'
               WHEN wait_cause IS NOT NULL THEN 'queued'
               WHEN state <> 'pending' THEN 'running'
               WHEN greatest(due_at, lease_expires_at) < now() - $12::interval
                AND NOT EXISTS (SELECT FROM bridge_delegations AS older
                                 WHERE older.terminal_at IS NULL AND older.room_id = d.room_id
                                   AND older.seq < d.seq AND bridge_queues_behind(d, older)) THEN 'stuck'
               ELSE 'queued'
           END AS state,
           coalesce(CASE WHEN failure_kind IN ('task_cap', 'budget') THEN failure_kind END, reason,
                    error_code, CASE WHEN retry_at IS NOT NULL THEN wait_cause END, state) AS reason,
           coalesce(cost_task, caused_by, retry_of, job_id) AS paying_task,
           CASE WHEN state IN ('ambiguous', 'dead') THEN resolved_at IS NULL
                WHEN terminal_at IS NOT NULL AND continue_at IS NOT NULL THEN false END AS unresolved,
           CASE origin WHEN 'message' THEN event_id END AS event_id, task_id
      FROM bridge_delegations AS d
     WHERE created_at BETWEEN $8 AND $9
       -- Three partial indexes find these, however many jobs were answered.
       AND (NOT ($6::boolean OR $7::boolean) OR seq = ANY (ARRAY(
           SELECT seq FROM bridge_delegations WHERE terminal_at IS NULL
            UNION ALL
           SELECT seq FROM bridge_delegations
            WHERE NOT $7 AND state IN ('ambiguous', 'dead') AND resolved_at IS NULL
            UNION ALL
           SELECT seq FROM bridge_delegations
            WHERE NOT $7 AND reason NOT IN ('answered', 'nothing_to_report')
              AND created_at >= now() - $11::interval)))
), flagged AS NOT MATERIALIZED (
    SELECT *, coalesce(unresolved, (state IN ('stuck', 'held')
                        OR state = 'failed' AND created_at >= now() - $11::interval)
                       AND NOT ARRAY[id || ' ' || state, task_id, task_id || ' ' || state] && $15::text[]) AS attention
      FROM requests
), matching AS NOT MATERIALIZED (
    SELECT * FROM flagged
     WHERE (attention OR NOT $6) AND ($1::text IS NULL OR state = $1)
       AND ($2::text IS NULL OR origin = $2) AND ($3::text IS NULL OR sender = $3)
       AND ($4::text IS NULL OR room = $4
            OR room IN (SELECT room_id FROM bridge_room_names WHERE lower(name) = lower($4)))
       AND ($5::text IS NULL OR agent IN ($5, lower(split_part(ltrim($5, '@'), ':', 1))))
       AND ($16::text IS NULL OR $16 IN (id, event_id, task_id)
            OR substring(origin_name FROM '^(?:issue |pull request )?#?([0-9]+)$') = $17::integer::text
            OR $17 IS NULL AND (
                strpos(lower(concat_ws(E'\t', agent, sender, room, concat_ws(' ', origin, origin_name),
                                       state, reason, cause)), lower($16)) > 0
                OR room IN (SELECT room_id FROM bridge_room_names WHERE strpos(lower(name), lower($16)) > 0)))
), listed AS (
    -- An issue task's row stands for its starts, except an earlier one that is unresolved.
    SELECT * FROM matching AS job
     WHERE origin <> 'issue' OR NOT EXISTS (SELECT FROM bridge_issues AS i WHERE i.task_id = job.issue)
        OR unresolved AND EXISTS (SELECT FROM bridge_delegations AS later
                                   WHERE later.issue = job.issue AND later.seq > job.position
                                     AND later.origin IN ('issue', 'label'))
)

-- name: page
-- $18 the position to start before, $19 limit
SELECT position, id, origin, origin_name, sender, room, agent, state, reason, attention, event_id,
       task_id, cause, answerer, floor(extract(epoch FROM created_at) * 1000)::bigint AS at_ms,
       floor(extract(epoch FROM terminal_at) * 1000)::bigint AS ended_ms,
       floor(extract(epoch FROM input_deadline_at) * 1000)::bigint AS expires_ms,
       round(total.cost::numeric, 6)::float8 AS cost, total.has_unpriced, total.is_guess
  FROM (SELECT * FROM listed WHERE position < $18 ORDER BY position DESC LIMIT $19) AS page
  -- A reply to an issue task, or a follow-up turn, shows what the whole task has cost.
 CROSS JOIN LATERAL bridge_issue_cost(
           agent, coalesce(issue, (SELECT t.issue FROM bridge_task_costs AS t
                                    WHERE (t.ghost, t.task) = (agent, paying_task))), paying_task) AS total
 ORDER BY position DESC;

-- name: total
SELECT count(*) AS total FROM listed;

-- name: buckets
-- $18 the length of a bucket
SELECT (extract(epoch FROM start) * 1000)::bigint AS start_ms, state, requests,
       coalesce(extract(epoch FROM total) * 1000, 0)::bigint AS sum_ms,
       coalesce(extract(epoch FROM longest) * 1000, 0)::bigint AS max_ms
  FROM (SELECT date_bin($18::interval, created_at, 'epoch') AS start, state, count(*) AS requests,
               sum(terminal_at - created_at) AS total, max(terminal_at - created_at) AS longest
          FROM matching GROUP BY 1, 2) AS buckets;

-- name: starts
-- The latest start of each issue task.
SELECT DISTINCT ON (issue) issue, id, state, reason, attention, unresolved, task_id, cause, answerer,
       floor(extract(epoch FROM input_deadline_at) * 1000)::bigint AS expires_ms
  FROM flagged WHERE origin = 'issue' AND issue IS NOT NULL ORDER BY issue, position DESC;

-- name: tasks
-- This and the following statements stand alone.
SELECT i.*, room.name AS room_name, floor(extract(epoch FROM accepted_at) * 1000)::bigint AS at_ms,
       floor(extract(epoch FROM ended_at) * 1000)::bigint AS ended_ms
  FROM bridge_issues AS i LEFT JOIN bridge_room_names AS room USING (room_id) ORDER BY seq DESC;

-- name: find_jobless_task
-- The latest task with the id $1, such as `issue:12`, if it waits or the ledger has no job of it.
SELECT task_id
  FROM (SELECT * FROM bridge_issues WHERE $1 IN (task_id, 'issue:' || number)
         ORDER BY state = 'waiting' DESC, seq DESC LIMIT 1) AS i
 WHERE state = 'waiting'
    OR NOT EXISTS (SELECT FROM bridge_delegations WHERE issue = i.task_id AND origin IN ('issue', 'label'));

-- name: newest_tasks
SELECT DISTINCT ON (ghost) task_id
  FROM (SELECT ghost, task_id, seq FROM bridge_delegations ORDER BY seq DESC LIMIT 500) AS newest
 WHERE task_id IS NOT NULL ORDER BY ghost, seq DESC;
