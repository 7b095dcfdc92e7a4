-- How issue tasks start, wait and end. corral/bridge/ledger/issue_tasks/issues.py has their states.

-- name: peek
-- What each agent with tasks has to do.
SELECT ghost, bool_or(has_running) AS has_running, bool_or(has_due) AS has_due,
       bool_or(needs_settling) AS needs_settling
  FROM (SELECT ghost, bool_or(state = 'running') AS has_running,
               bool_or(state = 'waiting' AND due_at <= statement_timestamp()
                       AND NOT bridge_is_blocked(i) AND NOT bridge_is_held_by_pause(i)) AS has_due,
               bool_or(CASE state WHEN 'running' THEN NOT bridge_has_open_job(task_id)
                                  WHEN 'waiting' THEN greatest(paused_at, blocked_at, accepted_at) < statement_timestamp() - $1::interval
                                       OR wait_cause IS NULL AND bridge_pause_cause(i) IS NOT NULL
                                  ELSE false END) AS needs_settling
          FROM bridge_issues AS i WHERE NOT summarised GROUP BY ghost
        UNION ALL
        SELECT ghost, false, false, bridge_has_pause_ended(p) FROM bridge_queue_pauses AS p) AS backlogs
 GROUP BY ghost;

-- name: load
-- The conversations of agent $1 that need a process. One that waits for an automatic retry counts,
-- because a new task would meet the same limit or outage.
SELECT count(*) FILTER (WHERE is_forge_work AND NOT asks) AS working,
       count(*) FILTER (WHERE is_forge_work AND asks) AS asking,
       count(*) FILTER (WHERE NOT (is_forge_work OR asks OR waits)) AS others
  FROM (SELECT bool_or(bridge_is_forge_work(origin)) AS is_forge_work,
               bool_or(state = 'awaiting_input') AS asks,
               bool_and(retry_at IS NOT NULL OR wait_cause IS NOT DISTINCT FROM 'behind_failure') AS waits
          FROM bridge_delegations
         WHERE terminal_at IS NULL AND ghost = $1 AND origin <> 'late' AND NOT (held OR is_command)
         GROUP BY coalesce(context_key, room_id)) AS conversations;

-- name: load_ahead
-- Likewise, the other tasks and follow-up turns that job $1 must leave a process to. Older ones count
-- before they are sent, so that two workers cannot both take the last one.
SELECT count(*) FILTER (WHERE NOT asks) AS working, count(*) FILTER (WHERE asks) AS asking, 0 AS others
  FROM (SELECT bool_or(e.state = 'awaiting_input') AS asks
          FROM bridge_delegations AS d JOIN bridge_delegations AS e USING (ghost)
         WHERE d.job_id = $1 AND e.terminal_at IS NULL AND bridge_is_forge_work(e.origin)
           AND e.context_id <> d.context_id AND e.state <> 'reply_pending' AND NOT e.held
           AND (e.state <> 'pending' OR e.seq < d.seq AND e.wait_cause IS NULL)
         GROUP BY e.context_id) AS conversations;

-- name: next
-- The task that agent $1 starts next. People take turns. With $2, its room must have no open job.
-- In a pause, the one that has failed longest ago probes.
-- A finished task is settled first, because what it has met may hold the others back.
WITH turns AS (
    SELECT owner, count(*) FILTER (WHERE state = 'running') AS running, max(started_at) AS last_start
      FROM bridge_issues WHERE ghost = $1 AND NOT summarised GROUP BY owner
)
SELECT i.* FROM bridge_issues AS i JOIN turns USING (owner)
 WHERE ghost = $1 AND state = 'waiting' AND NOT summarised AND due_at <= statement_timestamp()
   AND NOT bridge_is_blocked(i) AND NOT bridge_is_held_by_pause(i)
   AND NOT EXISTS (SELECT FROM bridge_issues AS other
                    WHERE other.ghost = $1 AND other.state = 'running' AND NOT other.summarised
                      AND NOT bridge_has_open_job(other.task_id))
   AND NOT EXISTS (SELECT FROM bridge_room_notices WHERE notice_id = i.move_notice AND done_at IS NULL)
   AND NOT ($2 AND EXISTS (SELECT FROM bridge_delegations AS d
                            WHERE d.terminal_at IS NULL AND d.retry_at IS NULL AND NOT d.held
                              AND d.wait_cause IS DISTINCT FROM 'behind_failure'
                              AND coalesce(d.moved_to, d.room_id) = i.room_id))
 ORDER BY running, last_start NULLS FIRST,
          CASE WHEN bridge_pause_cause(i) IS NOT NULL THEN last_failed_at END NULLS FIRST, seq
 LIMIT 1;

-- name: start
-- Give task $1 the job $2. After a pause it keeps its name, under which the runner counts its cap.
WITH task AS (
    UPDATE bridge_issues
       SET state = 'running', job_id = CASE WHEN paused_at IS NULL THEN $2 ELSE job_id END,
           starts = starts + 1, started_at = statement_timestamp(),
           wait_cause = NULL, obstacle = NULL, own_wait = NULL, own_wait_until = NULL,
           blockers = '{}', is_in_cycle = false, worked_at = NULL, setback = NULL
     WHERE task_id = $1 AND state = 'waiting'
    RETURNING job_id
)
UPDATE bridge_delegations AS d SET issue = $1, expires = false, caused_by = nullif(task.job_id, $2)
  FROM task WHERE d.job_id = $2;

-- name: pause
-- The running task $1 must wait for $2, until $3. It does so once its job has ended.
UPDATE bridge_issues
   SET own_wait = $2, own_wait_until = $3, paused_at = statement_timestamp(), continues = true
 WHERE task_id = $1 AND state = 'running'
RETURNING true;

-- name: extend_pause
-- The paused task $1 is due again after $2, and expects to wait until $3.
UPDATE bridge_issues SET due_at = statement_timestamp() + $2::interval, own_wait_until = $3
 WHERE task_id = $1 AND state = 'waiting';

-- name: hold_back
-- The waiting tasks that would meet the same budget as task $1 are due again after $2.
UPDATE bridge_issues AS i SET wait_cause = 'budget', due_at = statement_timestamp() + $2::interval
  FROM bridge_issues AS met
 WHERE met.task_id = $1 AND i.ghost = met.ghost AND i.state = 'waiting' AND NOT i.summarised
   AND (i.room_id, i.owner) = (met.room_id, met.owner) AND i.by_label = met.by_label AND NOT bridge_is_blocked(i);

-- name: offer_clone
-- A task of agent $1 has ended, so its clone may be free.
UPDATE bridge_queue_pauses SET due_at = statement_timestamp()
 WHERE ghost = $1 AND cause IN ('no_clone', 'clones_held');

-- name: first_of_backlog
-- The oldest task that the next summary for owner $3 in room $2 will have.
SELECT task_id FROM bridge_issues
 WHERE ghost = $1 AND room_id = $2 AND owner = $3 AND NOT summarised ORDER BY seq LIMIT 1;

-- name: list_finished
-- The running tasks of agent $1 that have no open job, each with how its last job ended.
SELECT i.*, last.reason AS job_reason, last.error_code, last.failure_kind, last.retryable,
       i.reason IS NOT NULL OR last.canceled_by IS NOT NULL
       OR EXISTS (SELECT FROM bridge_stopped_tasks AS t
                   WHERE (t.ghost, t.task) = (i.ghost, i.job_id) AND t.stopped_at >= last.created_at)
           AS is_stopped
  FROM bridge_issues AS i
  LEFT JOIN LATERAL (SELECT * FROM bridge_delegations AS d
                      WHERE d.issue = i.task_id AND d.origin IN ('issue', 'label')
                         OR d.job_id = i.job_id
                      ORDER BY d.seq DESC LIMIT 1) AS last ON true
 WHERE i.ghost = $1 AND i.state = 'running' AND NOT i.summarised AND NOT bridge_has_open_job(i.task_id)
 ORDER BY i.seq;

-- name: wait_again
UPDATE bridge_issues SET state = 'waiting', obstacle = $2 WHERE task_id = $1 AND state = 'running';

-- name: end
-- With $4, a `!retry` may still need its instructions.
UPDATE bridge_issues
   SET state = 'ended', reason = $2, obstacle = $3, ended_at = statement_timestamp(),
       instructions = CASE WHEN $4 THEN instructions END,
       stopped_by = CASE WHEN $2 = 'stopped' THEN coalesce(
           (SELECT canceled_by FROM bridge_delegations
             WHERE issue = $1 AND origin IN ('issue', 'label') ORDER BY seq DESC LIMIT 1), stopped_by) END
 WHERE task_id = $1 AND state = 'running';

-- name: reopen
-- A person's `!retry` continues task $1, unless its issue has another open task.
UPDATE bridge_issues AS i
   SET state = 'running', reason = NULL, ended_at = NULL, summarised = false,
       own_wait = NULL, own_wait_until = NULL, pull_check = NULL,
       reply_reason = CASE WHEN pull_number IS NOT NULL THEN reply_reason END
 WHERE task_id = $1 AND state <> 'waiting'
   AND NOT EXISTS (SELECT FROM bridge_issues AS other
                    WHERE (other.repository, other.number) = (i.repository, i.number)
                      AND ARRAY[other.ghost, other.moved_from] && ARRAY[i.ghost, i.moved_from]
                      AND other.state <> 'ended' AND other.task_id <> i.task_id)
RETURNING true;

-- name: record_pull
UPDATE bridge_issues SET pull_number = $2, pull_url = $3 WHERE task_id = $1;

-- name: record_outcome
-- Job $2 has worked on task $1. With NULL for $5 it has no reply, so the last one stays.
UPDATE bridge_issues SET outcome = $3, outcome_line = $4, reply_start = coalesce($5, reply_start)
 WHERE task_id = $1
   AND (outcome, outcome_line, reply_start) IS DISTINCT FROM ($3, $4, coalesce($5, reply_start))
   AND NOT EXISTS (SELECT FROM bridge_delegations WHERE job_id = $2 AND is_command);

-- name: record_model
UPDATE bridge_issues SET model_name = $2 WHERE task_id = $1 AND model_name <> $2;

-- name: list_expired
SELECT task_id FROM bridge_issues
 WHERE ghost = $1 AND state = 'waiting' AND NOT summarised
   AND greatest(paused_at, blocked_at, accepted_at) < statement_timestamp() - $2::interval;

-- name: add_notice
-- It has the kind of a schedule's notices. Release 0.11 would post another kind, but never purge it.
INSERT INTO bridge_room_notices (notice_id, kind, room_id, ghost, sender, thread_root, body, notify)
VALUES ($1, 'schedule', $2, $3, $4, $5, $6, $7) ON CONFLICT DO NOTHING;

-- name: purge
-- A reply can continue a task's conversation for as long as its row is kept.
WITH cleared AS (
    UPDATE bridge_issues SET instructions = NULL
     WHERE instructions IS NOT NULL
       AND ended_at BETWEEN statement_timestamp() - interval '30 days'
                        AND statement_timestamp() - interval '24 hours'
)
DELETE FROM bridge_issues WHERE summarised AND ended_at < statement_timestamp() - interval '30 days';

-- name: wait_for_queue
UPDATE bridge_issues AS i SET due_at = greatest(due_at, statement_timestamp() + $3::interval), wait_cause = NULL
 WHERE ghost = $1 AND room_id = $2 AND state = 'waiting' AND due_at <= statement_timestamp() AND NOT bridge_is_blocked(i);
