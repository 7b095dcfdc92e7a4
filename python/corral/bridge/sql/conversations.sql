-- Conversations: whom a message addresses, context resets, room upgrades and room notices.

-- name: links
-- $1 event ids, $2 rooms. Oldest first, then open jobs, and last those that wait for an answer.
-- `unrecorded`: the ghost may have sent an event whose id the ledger does not have yet.
-- A reply continues a task's conversation while the ledger knows the task, and no guest has come.
SELECT event_id, room_id, ghost, asker, own, context_key, request, unrecorded, rank = 2 AS asking,
       waiting_s, question_event, choices, job_id, input_generation, is_report, awaits_retry, events,
       pull, issue, task_key, is_issue_task FROM (
    SELECT event_id, room_id, ghost, asker, own, context_key, NULL AS request,
           false AS unrecorded, 0 AS rank, used_at, NULL::float8 AS waiting_s,
           NULL AS question_event, '{}'::text[] AS choices, '' AS job_id, 0 AS input_generation,
           false AS is_report, false AS awaits_retry, '{}'::text[] AS events,
           (SELECT p.pull FROM bridge_pulls AS p WHERE (p.ghost, p.pull) = (l.ghost, l.pull)) AS pull,
           issue,
           CASE WHEN bridge_task_context(context_key) IS NOT NULL THEN (
               SELECT l.context_key
                 FROM (SELECT accepted_at FROM bridge_issues WHERE task_id = l.issue
                       UNION ALL
                       SELECT l.used_at FROM bridge_pulls AS p WHERE (p.ghost, p.pull) = (l.ghost, l.pull)
                      ) AS task (known_at)
                WHERE NOT EXISTS (SELECT FROM bridge_room_notices AS n
                                   WHERE (n.room_id, n.ghost, n.kind) = (l.room_id, l.ghost, 'guest')
                                     AND n.created_at > known_at)
                LIMIT 1) END AS task_key,
           false AS is_issue_task
      FROM bridge_links AS l WHERE event_id = ANY ($1::text[])
    UNION ALL
    SELECT coalesce(thread_root, event_id), coalesce(moved_to, room_id), ghost, sender, false,
           CASE WHEN bridge_is_forge_work(origin) THEN nullif(split_part(context_key, E'\n', 1), room_id)
                       ELSE context_key END, event_id,
           state = 'reply_pending' OR (placeholder AND primary_event_id IS NULL)
               OR EXISTS (SELECT FROM bridge_delegation_controls AS c
                           WHERE c.job_id = d.job_id AND c.state = 'prepared'),
           1 + (state = 'awaiting_input')::integer,
           CASE WHEN failed_job IS NULL THEN created_at ELSE bridge_requested_at(d) END,
           CASE WHEN state = 'pending' AND origin = 'message'
                THEN extract(epoch FROM statement_timestamp() - created_at)::float8 END,
           (SELECT c.event_id FROM bridge_delegation_controls AS c
             WHERE c.job_id = d.job_id AND c.kind = 'question'
               AND c.input_generation = d.input_generation),
           choices, job_id, input_generation, origin = 'late' AND input_generation = 0 AND continue_at IS NULL,
           retry_at IS NOT NULL OR wait_cause IS NOT DISTINCT FROM 'behind_failure'
               OR (steering = 'sent' AND queued_behind = steers) IS TRUE,
           CASE WHEN failed_job IS NOT NULL OR state <> 'pending' THEN bridge_job_events(d) ELSE '{}' END,
           pull, issue, CASE WHEN bridge_task_context(context_key) IS NOT NULL THEN context_key END,
           issue IS NOT NULL AND origin <> 'message'
      FROM bridge_delegations AS d
     WHERE terminal_at IS NULL AND coalesce(moved_to, room_id) = ANY ($2::text[])
    UNION ALL
    SELECT '', room_id, ghost, sender, false, NULL, NULL, true, 0, created_at, NULL,
           NULL, '{}', '', 0, false, false, '{}', NULL, NULL, NULL, false
      FROM bridge_room_notices
     WHERE done_at IS NULL AND kind <> 'waiting' AND room_id = ANY ($2::text[])
) AS links ORDER BY rank, used_at;

-- name: has_unaddressed
-- For each event, $1 has its deduplication key and $2 the id of the notice that a command gets.
SELECT EXISTS (
    SELECT FROM unnest($1::bytea[], $2::text[]) AS e (key, notice_id)
     WHERE NOT EXISTS (SELECT FROM bridge_seen AS s WHERE s.mention = e.key)
       AND NOT EXISTS (SELECT FROM bridge_room_notices AS n WHERE n.notice_id = e.notice_id));

-- name: recipients
-- The agents that got the message $1 of sender $2 in room $3, as a request or as an answer, and
-- whether it still waits. An agent's last row counts.
SELECT ghost, state = 'pending' FROM bridge_delegations
 WHERE event_id = $1 AND sender = $2 AND room_id = $3
UNION
SELECT ghost, true FROM bridge_delegations
 WHERE terminal_at IS NULL AND retry_at IS NOT NULL AND $1 = ANY (retry_events) AND sender = $2 AND room_id = $3
UNION
SELECT d.ghost, false FROM bridge_delegation_controls AS c JOIN bridge_delegations AS d USING (job_id)
 WHERE c.kind = 'continuation' AND c.source_event = $1 AND c.sender = $2 AND d.room_id = $3
 ORDER BY 2;

-- name: commands
-- The notices that reply to the message $1 of sender $2 in room $3, except those of the kinds $4.
SELECT ghost, kind FROM bridge_room_notices
 WHERE reply_to = $1 AND sender = $2 AND room_id = $3 AND NOT kind = ANY ($4::text[]);

-- name: latest_turn
-- The last job that reached agent $2 in room $1; if $3 is set, of those that this event belongs to.
SELECT input_generation, reason, coalesce(edit_event_id, primary_event_id) AS reply,
       extract(epoch FROM statement_timestamp() - terminal_at)::float8 AS ended_s
  FROM bridge_delegations
 WHERE coalesce(moved_to, room_id) = $1 AND ghost = $2
   AND (attempts > 0 OR task_id IS NOT NULL)
   AND ($3::text IS NULL OR $3 IN (thread_root, event_id, primary_event_id, edit_event_id))
 ORDER BY seq DESC LIMIT 1;

-- name: past_jobs
-- The recent jobs of sender $1 in room $2, of agent $3 if that is set, for a `!retry` that replies
-- to $4 in the thread $5. By default, the reasons $6 are retryable. The jobs of a timed retry stay
-- recent until a day after the schedule's end. Until an automatic retry runs, the failed job stands for it.
-- The notice about the messages that did not run behind a job means that job. A guest ends a task's conversation.
WITH notices AS MATERIALIZED (
    SELECT * FROM bridge_room_notices WHERE room_id = $2 AND (kind IN ('new', 'guest') OR event_id IN ($4, $5))
)
SELECT d.job_id, d.reason, d.cause, d.resets_at_ms, d.created_at, d.separate, d.withdrawn_by,
       -- An older bridge also took `/clear TEXT` for a command, so one that had a turn may be work.
       -- Like a command, a follow-up turn or an issue task hides no failed request.
       d.is_command AND (d.kind IS NOT NULL OR d.attempts = 0) OR bridge_is_forge_work(d.origin) AS is_command,
       cardinality(d.commands) > 0 AS has_commands, d.queued_behind IS NOT NULL AS was_dependent,
       coalesce(d.reply_pending_at, d.terminal_at) AS ended_at,
       ARRAY[d.ghost, d.room_id, d.thread_root, split_part(d.context_key, E'\n', 1),
             bridge_task_context(d.context_key),
             (SELECT count(*)::text FROM notices AS n
               WHERE kind = 'new' AND n.ghost = d.ghost
                 AND (n.created_at < d.created_at OR n.reply_to = d.event_id))] AS conversation,
       (d.retried_by IS NULL
        AND (coalesce(d.retryable, d.reason = ANY ($6::text[]))
             OR d.withdrawn_by IS NOT NULL AND d.reason IN ('canceled', 'task_canceled'))
       ) IS TRUE AS can_retry,
       (d.retry_of IS NULL AND d.input_generation = 0
        AND (d.failed_early OR d.reason = 'agent_unreachable')) IS TRUE AS failed_early,
       ($4 = ANY (own.events)) IS TRUE AS is_replied_to,
       ($5 IS NULL OR $5 = ANY (own.events || d.thread_root)) IS TRUE AS is_in_view
  FROM bridge_delegations AS d,
       LATERAL (SELECT bridge_job_events(d) || d.part_event_ids || d.retry_events
                       || ARRAY(SELECT event_id FROM bridge_delegations WHERE merged_into = d.job_id)
                       || ARRAY(SELECT event_id FROM notices WHERE named_jobs && (d.job_id || ARRAY(
                                    SELECT job_id FROM bridge_delegations WHERE failed_job = d.job_id))
                                   AND NOT (d.follows_retry AND notice_id = d.withdrawn_by))
                       || ARRAY(SELECT n.event_id FROM notices AS n JOIN bridge_delegations AS unsent
                                    ON unsent.follows_retry AND unsent.withdrawn_by = n.notice_id
                                 WHERE unsent.queued_behind = d.job_id)
                       AS events) AS own
 WHERE d.sender = $1 AND coalesce(d.moved_to, d.room_id) = $2
   AND (d.origin = 'message' OR bridge_is_forge_work(d.origin)
        OR d.origin = 'late' AND d.retryable AND strpos(bridge_conversation_key(d), E'\n') = 0)
   AND (bridge_task_context(d.context_key) IS NULL OR NOT EXISTS (
            SELECT FROM notices AS n WHERE kind = 'guest' AND n.ghost = d.ghost AND n.created_at > d.created_at))
   AND d.ghost = coalesce($3, d.ghost) AND d.retry_at IS NULL AND d.wait_cause IS DISTINCT FROM 'behind_failure'
   AND (d.terminal_at IS NULL OR d.terminal_at > statement_timestamp() - interval '24 hours'
        OR d.job_id IN (SELECT unnest(retry_job || retry_with) FROM bridge_schedules
                         WHERE retry_job IS NOT NULL
                           AND (state <> 'ended'
                                OR stopped_at > statement_timestamp() - interval '24 hours')))
 ORDER BY d.seq;

-- name: timed_jobs
-- The jobs that the `!retry at` in message $1 of sender $2 has named.
SELECT retry_job || retry_with FROM bridge_schedules
 WHERE event_id = $1 AND owner = $2 AND retry_job IS NOT NULL ORDER BY state = 'ended' LIMIT 1;

-- name: requests
-- The jobs $1 in order, each with the ids of its messages. A retry may have corrections of its own.
-- `is_own_turn`: the request began as a turn that the agent started by itself, or as a pull
-- request's follow-up, and has no message.
SELECT d.job_id, d.ghost, d.retried_by, first.room_id,
       first.origin = 'late' OR bridge_is_forge_work(first.origin) AS is_own_turn,
       first.origin, first.origin_name, (SELECT project FROM bridge_issues WHERE task_id = first.issue),
       nullif(split_part(first.context_key, E'\n', 1), first.room_id) AS context_key,
       coalesce(d.retry_events,
                first.event_id || ARRAY(SELECT event_id FROM bridge_delegations
                                         WHERE merged_into = first.job_id ORDER BY seq))
       || ARRAY(SELECT event_id FROM bridge_delegations
                 WHERE merged_into = d.job_id AND d.retry_of IS NOT NULL ORDER BY seq) AS events
  FROM bridge_delegations AS d
  JOIN bridge_delegations AS first ON first.job_id = coalesce(d.retry_of, d.job_id)
 WHERE d.job_id = ANY ($1::text[]) ORDER BY d.seq;

-- name: mark_standalone
UPDATE bridge_delegations SET is_command = $2, separate = $3, only_shows = $4 WHERE job_id = $1;

-- name: mark_withdrawn
-- The room notice $1 speaks for the cancelled jobs $2. Their unsent hints no longer apply.
WITH withdrawn AS (
    UPDATE bridge_delegations SET withdrawn_by = $1, notice_pending = NULL
     WHERE job_id = ANY ($2::text[]) RETURNING event_id, ghost
)
UPDATE bridge_room_notices SET body = NULL, done_at = statement_timestamp()
 WHERE done_at IS NULL AND kind IN ('steering', 'how_to_stop')
   AND (reply_to, ghost) IN (SELECT * FROM withdrawn);

-- name: are_retried
SELECT bool_and(retried_by IS NOT NULL) FROM bridge_delegations WHERE job_id = ANY ($1::text[]);

-- name: name_jobs
UPDATE bridge_room_notices SET named_jobs = $2 WHERE notice_id = $1;

-- name: drop_confirmation
-- The notice $1 is not posted if its retry was refused.
UPDATE bridge_room_notices AS n SET done_at = statement_timestamp()
 WHERE notice_id = $1
   AND NOT EXISTS (SELECT FROM bridge_delegations
                    WHERE job_id = ANY (n.named_jobs) AND retry_of IS NOT NULL);

-- name: claim_retry
-- Let the new job $1 repeat job $2, if that has the same sender and agent, a reason in $3 and no
-- retry yet. Otherwise deny the new job. The asker has dealt with the old one, so it is resolved.
-- A timed retry also needs its schedule to be still active. Any claim ends the job's schedule.
-- The follow-ups $4 are claimed with it, all or none. $5: the messages of all these jobs.
WITH timed AS (
    SELECT event_id, state FROM bridge_schedules WHERE retry_job = $2 FOR UPDATE
), old AS (
    UPDATE bridge_delegations AS o
       SET retried_by = $1,
           resolved_at = coalesce(o.resolved_at, CASE WHEN o.state IN ('ambiguous', 'dead')
                                                      THEN statement_timestamp() END),
           resolved_by = coalesce(o.resolved_by, o.sender),
           resolved_note = coalesce(o.resolved_note, 'retried as job ' || $1)
      FROM bridge_delegations AS n
     WHERE o.job_id = ANY ($2 || $4::text[]) AND n.job_id = $1
       AND (o.sender, o.ghost) = (n.sender, n.ghost) AND o.retried_by IS NULL
       AND (coalesce(o.retryable, o.reason = ANY ($3::text[])) OR o.withdrawn_by IS NOT NULL)
       AND NOT EXISTS (SELECT FROM bridge_delegations
                        WHERE job_id = ANY ($2 || $4::text[]) AND retried_by IS NOT NULL)
       AND (SELECT bool_or(state = 'active') FROM timed WHERE event_id = n.event_id) IS NOT FALSE
    RETURNING o.job_id AS claimed, coalesce(o.retry_of, o.job_id) AS first, n.event_id AS command,
              o.caused_by, o.holds_queue AS held_queue, bridge_is_forge_work(o.origin) AS is_forge_work,
              o.origin AS old_origin, o.issue AS old_issue,
              o.origin_name AS number, o.context_key AS old_key, o.context_id AS old_context,
              o.pull AS old_pull, o.pull_event AS old_event, o.audience AS old_audience,
              o.repeats_work OR (o.attempts > o.never_left OR o.task_id IS NOT NULL)
                  AND o.reason IS DISTINCT FROM 'agent_refused'
                  AND o.error_code IS DISTINCT FROM 'task_not_started' AS may_have_started
), unscheduled AS (
    UPDATE bridge_schedules
       SET state = 'ended', reason = 'finished', prompt = NULL, next_at = NULL, wake_at = NULL,
           runs = (event_id = old.command)::integer, stopped_at = statement_timestamp(),
           generation = generation + 1
      FROM old WHERE retry_job = claimed AND state <> 'ended'
), linked AS (
    UPDATE bridge_delegations
       SET retry_of = old.first, repeats_work = old.may_have_started, retry_events = $5,
           caused_by = old.caused_by, holds_queue = holds_queue OR held_queue,
           pull = old_pull, pull_event = old_event, audience = old_audience, issue = old_issue,
           quiet = quiet OR old_origin = 'pull',
           origin = CASE WHEN is_forge_work THEN old_origin ELSE origin END,
           origin_name = CASE WHEN is_forge_work THEN number ELSE origin_name END,
           context_key = CASE WHEN is_forge_work OR bridge_task_context(old_key) IS NOT NULL
                              THEN old_key ELSE context_key END,
           context_id = CASE WHEN is_forge_work THEN old_context ELSE context_id END,
           mergeable = mergeable AND NOT is_forge_work
      FROM old WHERE job_id = $1 AND claimed = $2
)
UPDATE bridge_delegations
   SET state = 'denied', reason = 'nothing_to_retry', notice_pending = 'nothing_to_retry',
       prompt = NULL, terminal_at = statement_timestamp()
 WHERE job_id = $1 AND state = 'pending' AND NOT EXISTS (SELECT FROM old);

-- name: follows_offer
-- `!handoff` shows an offer too. Without the reply target $3, nothing else may have come since.
WITH latest AS (
    SELECT kind = 'command' AND commands = '{handoff}' AS is_offer, created_at
      FROM bridge_delegations
     WHERE room_id = $1 AND ($3::text IS NULL OR (primary_event_id, sender) = ($3, $2))
    UNION ALL
    SELECT true, done_at FROM bridge_room_notices
     WHERE kind = 'offer' AND room_id = $1 AND sender = $2 AND event_id = coalesce($3, event_id)
    ORDER BY created_at DESC LIMIT 1
)
SELECT is_offer AND ($3 IS NOT NULL OR created_at > statement_timestamp() - interval '24 hours')
  FROM latest;

-- name: knows_room
SELECT EXISTS (SELECT FROM bridge_contexts WHERE room_id = $1)
    OR EXISTS (SELECT FROM bridge_room_notices WHERE room_id = $1);

-- name: undelivered
-- The events of $1 that no transaction of the last $2 contained.
SELECT unnest($1::text[]) AS event_id
EXCEPT
SELECT unnest(event_ids) FROM bridge_appservice_transactions
 WHERE committed_at > statement_timestamp() - $2::interval;

-- name: job_details
UPDATE bridge_delegations
   SET attachments = $2, context_key = $3, mergeable = $4, plain = $5, pull = $6, issue = $7
 WHERE job_id = $1 AND terminal_at IS NULL;

-- name: control_attachments
UPDATE bridge_delegation_controls SET attachments = $2
 WHERE control_id = $1 AND terminal_at IS NULL;

-- name: add_notice
INSERT INTO bridge_room_notices
       (notice_id, kind, room_id, ghost, sender, reply_to, thread_root, context_key, any_agent)
VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9) ON CONFLICT DO NOTHING RETURNING true;

-- name: retire_jobs
-- `!new` renames the context key $1 of ghost $2 to $3. Earlier jobs finish under the new name, so
-- they cannot bring the old context back. $4: jobs that came after the command.
UPDATE bridge_delegations SET context_key = $3
 WHERE terminal_at IS NULL AND ghost = $2 AND NOT job_id = ANY ($4::text[])
   AND (coalesce(context_key, room_id) = $1 OR retry_at IS NOT NULL AND moved_to = $1);

-- name: retire_context
UPDATE bridge_contexts SET room_id = $3 WHERE room_id = $1 AND ghost = $2;

-- name: add_predecessor
INSERT INTO bridge_predecessors (context_key, ghost, ended_key) VALUES ($1, $2, $3);

-- name: drop_predecessors
-- Later conversations of ghost $2 in room $1 and its threads inherit nothing.
DELETE FROM bridge_predecessors WHERE split_part(context_key, ' ', 1) = $1 AND ghost = $2;

-- name: open_contexts
-- The keys of ghost $2's conversations in room $1 that a new message would continue. $3: jobs to
-- leave out.
SELECT key FROM (
    SELECT room_id AS key FROM bridge_contexts WHERE ghost = $2
    UNION
    SELECT coalesce(context_key, room_id) FROM bridge_delegations
     WHERE terminal_at IS NULL AND ghost = $2 AND NOT job_id = ANY ($3::text[])
) AS known
 WHERE (key = $1 OR starts_with(key, $1 || ' ')) AND strpos(key, E'\n') = 0
 ORDER BY key;

-- name: move_jobs
-- Ghost $2 has followed the upgrade of room $1 to room $3.
UPDATE bridge_delegations
   SET moved_to = $3, due_at = statement_timestamp()
 WHERE terminal_at IS NULL AND coalesce(moved_to, room_id) = $1 AND ghost = $2;

-- name: move_context
INSERT INTO bridge_contexts (room_id, ghost, context_id)
SELECT $3, ghost, context_id FROM bridge_contexts WHERE room_id = $1 AND ghost = $2
ON CONFLICT DO NOTHING;

-- name: move_predecessors
UPDATE bridge_predecessors SET context_key = $3 WHERE context_key = $1 AND ghost = $2;

-- name: mark_waiting
-- Requests that have been queued for longer than $1. At most $2 signs are unsent at any time.
INSERT INTO bridge_room_notices (notice_id, kind, room_id, ghost, reply_to)
SELECT 'waiting-' || job_id, 'waiting', room_id, ghost, event_id FROM bridge_delegations
 WHERE terminal_at IS NULL AND lease_owner IS NULL AND retry_at IS NULL
   AND (state = 'pending' OR wait_cause IS NOT NULL AND state <> 'awaiting_input')
   AND origin = 'message' AND created_at < statement_timestamp() - $1::interval
   AND NOT EXISTS (SELECT FROM bridge_room_notices WHERE notice_id = 'waiting-' || job_id)
 ORDER BY seq
 LIMIT greatest(0, $2 - (SELECT count(*) FROM bridge_room_notices
                          WHERE done_at IS NULL AND kind = 'waiting' AND event_id IS NULL))
ON CONFLICT DO NOTHING;

-- name: mark_behind_question
-- Tell each person once that they wait behind a request with an open question. $1 whether order is
-- per conversation, $2 the text, with %s for the asker. In the question's own conversation, its
-- asker gets a hint from the intake instead.
INSERT INTO bridge_room_notices (notice_id, kind, room_id, ghost, sender, reply_to, thread_root, body)
SELECT notice_id, 'behind_question', job.room_id, job.ghost, job.sender, job.event_id,
       job.thread_root, format($2::text, replace(older.sender, '`', ''))
  FROM bridge_delegations AS older
  JOIN bridge_delegations AS job
    ON job.terminal_at IS NULL AND job.room_id = coalesce(older.moved_to, older.room_id)
   AND older.seq < job.seq AND bridge_queues_behind(job, older),
       LATERAL (SELECT 'behind-' || md5(older.job_id || job.sender) AS notice_id) AS pair
 WHERE older.terminal_at IS NULL AND older.state = 'awaiting_input' AND older.wait_cause IS NULL
   AND job.state = 'pending' AND job.origin = 'message'
   AND (NOT $1::boolean OR (job.ghost, bridge_context_thread(job.context_key))
                           = (older.ghost, bridge_context_thread(older.context_key)))
   AND (job.sender, job.ghost, coalesce(job.context_key, job.room_id))
       <> (older.sender, older.ghost, coalesce(older.context_key, older.room_id))
   AND NOT EXISTS (SELECT FROM bridge_room_notices AS n WHERE n.notice_id = pair.notice_id)
 ORDER BY job.seq
ON CONFLICT DO NOTHING;

-- name: due_notices
-- $1 notices in backoff, $2 limit. A waiting sign is due again, for removal, when its job starts.
-- A stop comes first, because its work goes on meanwhile.
SELECT *, extract(epoch FROM statement_timestamp() - created_at)::float8 AS age_s
  FROM bridge_room_notices AS n
 WHERE done_at IS NULL AND NOT notice_id = ANY ($1::text[])
   -- Alerts wait for a room, and keep their order.
   AND (kind <> 'alert' OR room_id <> '' AND NOT EXISTS (
           SELECT FROM bridge_room_notices WHERE done_at IS NULL AND kind = 'alert' AND seq < n.seq))
   AND (event_id IS NULL OR NOT EXISTS (
           SELECT FROM bridge_delegations AS d
            WHERE d.event_id = n.reply_to AND d.ghost = n.ghost AND d.retry_at IS NULL
              AND (d.state = 'pending' OR d.wait_cause IS NOT NULL)))
 ORDER BY kind NOT IN ('task_stopped', 'nothing_to_cancel'), kind = 'waiting', kind = 'delayed', seq LIMIT $2;

-- name: unaddress_notice
UPDATE bridge_room_notices SET ghost = '', room_id = '' WHERE notice_id = $1;

-- name: sign_shown
UPDATE bridge_room_notices SET event_id = $2 WHERE notice_id = $1 AND event_id IS NULL;

-- name: notice_done
WITH done AS (
    UPDATE bridge_room_notices
       SET event_id = coalesce(event_id, $2), body = NULL, done_at = statement_timestamp()
     WHERE notice_id = $1 AND done_at IS NULL RETURNING *
)
INSERT INTO bridge_links (event_id, ghost, asker, room_id, own, issue, context_key)
SELECT event_id, ghost, sender, room_id, true, issue, CASE WHEN issue IS NOT NULL THEN context_key END FROM done
 WHERE event_id IS NOT NULL AND kind <> 'waiting'
ON CONFLICT DO NOTHING;

-- name: purge
-- Once-per-room notices are kept, so that they are never posted again.
WITH links AS (
    DELETE FROM bridge_links AS l WHERE used_at < statement_timestamp() - $1::interval
       AND NOT EXISTS (SELECT FROM bridge_pulls AS p WHERE (p.ghost, p.pull) = (l.ghost, l.pull))
), notices AS (
    DELETE FROM bridge_room_notices
     WHERE (reply_to IS NOT NULL OR kind IN ('schedule', 'held', 'alert', 'delayed', 'end_loops',
                                              'over_budget', 'access_lost', 'task_stopped',
                                              'retry_dropped'))
       AND done_at < statement_timestamp() - $1::interval
), predecessors AS (
    DELETE FROM bridge_predecessors AS p
     WHERE NOT EXISTS (SELECT FROM bridge_lineages WHERE ended_key = p.ended_key)
       AND NOT EXISTS (SELECT FROM bridge_delegations
                        WHERE terminal_at IS NULL AND context_key = p.ended_key)
)
DELETE FROM bridge_contexts AS c
 WHERE strpos(room_id, E'\n') > 0
   AND NOT EXISTS (SELECT FROM bridge_lineages WHERE ended_key = c.room_id)
   AND NOT EXISTS (SELECT FROM bridge_delegations
                    WHERE terminal_at IS NULL AND context_key = c.room_id);
