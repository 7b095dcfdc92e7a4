-- Backlogs and their summaries. See corral/bridge/issues/summaries.py.

-- name: list
-- The backlogs that may need a summary. A wait of over $1 is long, and the pauses $2 need a person.
-- A job is parked while it waits for a person, or for long. A retry's wait began with the last paid work.
WITH jobs AS MATERIALIZED (
    SELECT ghost, issue, pull, origin = 'late' AS is_late, wait_cause IS NOT DISTINCT FROM 'behind_failure' AS is_behind,
           (state = 'awaiting_input' OR held OR waiting_since < statement_timestamp() - $1::interval
            OR CASE WHEN retry_at IS NOT NULL THEN retry_at - $1::interval > greatest(
                   bridge_requested_at(d), (SELECT changed_at FROM bridge_task_costs AS t
                                             WHERE t.ghost = d.ghost AND t.task = bridge_first_job(d))) END
           ) IS TRUE AS is_parked
      FROM bridge_delegations AS d WHERE terminal_at IS NULL AND NOT is_command
), agents AS (
    SELECT ghost, bool_and(is_parked OR is_behind) AS is_stalled FROM jobs GROUP BY ghost
), own_jobs AS (
    SELECT issue AS task_id, bool_or(is_parked) AS is_parked FROM jobs WHERE is_parked OR NOT is_late GROUP BY issue
), pull_jobs AS (
    SELECT ghost, pull FROM jobs GROUP BY ghost, pull HAVING NOT bool_or(is_parked)
), tasks AS (
    SELECT coalesce(i.moved_from, i.ghost) AS ghost, coalesce(i.first_room_id, i.room_id) AS room_id,
           i.owner, i.task_id, i.seq, i.idle_since, i.state = 'ended' OR i.summaries = 0 AS may_be_news,
           own_jobs.task_id IS NOT NULL AS has_job,
           pull_jobs.pull IS NOT NULL OR i.task_id IN (SELECT issue FROM jobs WHERE is_late AND NOT is_parked)
               AS has_report,
           CASE WHEN i.state <> 'ended' AND (i.state = 'waiting' OR i.worked_at IS NULL) AND EXISTS (
                    SELECT FROM bridge_queue_pauses AS p
                     WHERE p.ghost = i.ghost AND i.project = coalesce(p.project, i.project)
                       AND (p.cause = ANY ($2::text[]) AND p.tries > 0 AND i.state = 'waiting'
                            OR greatest(p.resets_at, statement_timestamp()) - p.since > $1::interval))
                THEN true
                WHEN own_jobs.task_id IS NOT NULL THEN own_jobs.is_parked
                WHEN i.state = 'ended' THEN i.pull_check IS DISTINCT FROM 'due'
                WHEN i.state = 'running' THEN false  -- it is about to be settled
                WHEN bridge_is_blocked(i) OR i.wait_cause = 'budget' THEN true
                WHEN i.own_wait = 'budget' AND i.own_wait_until > statement_timestamp() THEN true
                WHEN bridge_pause_cause(i) IS NOT NULL THEN false
                -- It waits for its turn: behind parked jobs, or for an agent that starts none.
                ELSE coalesce(agents.is_stalled, i.due_at < statement_timestamp() - $1::interval)
           END AS is_idle
      FROM bridge_issues AS i
      LEFT JOIN agents USING (ghost) LEFT JOIN own_jobs USING (task_id)
      LEFT JOIN bridge_issue_facts AS f USING (task_id)
      LEFT JOIN pull_jobs ON (pull_jobs.ghost, pull_jobs.pull) = (i.ghost, f.pull)
     WHERE NOT i.summarised
)
SELECT ghost, room_id, owner, array_agg(task_id ORDER BY seq) AS task_ids, bool_and(is_idle) AS is_idle,
       count(idle_since) > 0 AS is_marked,
       CASE WHEN count(idle_since) = count(*) THEN statement_timestamp() - max(idle_since) END AS idle_for,
       bool_or(has_job) AS has_job, bool_or(has_report) IS TRUE AS has_report
  FROM tasks GROUP BY ghost, room_id, owner HAVING bool_or(may_be_news);

-- name: read_tasks
SELECT i.*, f.pull IS NOT NULL AS is_followed, statement_timestamp() AS now
  FROM bridge_issues AS i LEFT JOIN bridge_issue_facts AS f USING (task_id)
 WHERE task_id = ANY ($1::text[]) ORDER BY seq;

-- name: mark_idle
UPDATE bridge_issues SET idle_since = CASE WHEN $2 THEN statement_timestamp() END
 WHERE task_id = ANY ($1::text[]) AND NOT summarised;

-- name: record_background_work
-- Of the tasks $1, only $2 have some.
UPDATE bridge_issues SET has_background_work = task_id = ANY ($2::text[])
 WHERE task_id = ANY ($1::text[]) AND has_background_work <> (task_id = ANY ($2::text[]));

-- name: close
-- A summary has dealt with the tasks $1, and those in $2 need no other. Nobody asks for their work again.
UPDATE bridge_issues
   SET summaries = summaries + 1, idle_since = NULL, summarised = task_id = ANY ($2::text[]),
       has_background_work = has_background_work AND task_id <> ALL ($2::text[])
 WHERE task_id = ANY ($1::text[]);

-- name: record_answer
-- A person's reply goes on with task $1, if that has ended with a question.
UPDATE bridge_issues SET summarised = false
 WHERE task_id = $1 AND summarised AND reason = 'answered' AND outcome = 'asks';

-- name: record_question
UPDATE bridge_delegations SET rings = true WHERE job_id = $1 AND NOT rings;

-- name: read_ringing
-- Whether the result of job $1 is a stated question, and whether a summary will list its task.
-- The reasons $2 bring none. A second one waits for background work, which may never end.
SELECT d.rings AND d.issue IS NOT NULL AS asks,
       EXISTS (SELECT FROM bridge_issues AS i LEFT JOIN bridge_issue_facts AS f USING (task_id)
                WHERE NOT i.summarised AND i.ghost = d.ghost AND (i.task_id = d.issue OR f.pull = d.pull)
                  AND CASE i.state WHEN 'ended' THEN i.reason <> ALL ($2::text[]) ELSE i.summaries = 0 END
                  AND NOT (i.summaries > 0 AND i.has_background_work AND i.pull_number IS NULL AND i.outcome IS NULL))
           AS awaits_summary
  FROM bridge_delegations AS d WHERE job_id = $1;
