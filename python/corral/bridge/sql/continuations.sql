-- An automatic continuation is a timed retry that the bridge stores when it ends a failed job.
-- The job's notice stands in for the `!retry at` message, so the new job has that event's id.

-- name: obstacles
-- A common table expression: what speaks against continuing each job of `failed`, if anything.
-- It has `job_id`, `resets_at_ms` and `is_due`. $1: the commands that leave a conversation's session.
-- $2: the reasons of jobs that were no request. $3: `SAME_LIMIT_MS`.
obstacles AS (
    SELECT d.job_id, CASE
        WHEN d.retried_by IS NOT NULL THEN 'retried'
        WHEN d.canceled_by IS NOT NULL THEN 'stopped'
        WHEN d.created_at < (SELECT restored_at FROM bridge_storage) THEN 'restored'
        WHEN strpos(bridge_conversation_key(d), E'\n') > 0 OR later.moves THEN 'moved'
        WHEN later.overtakes THEN 'overtaken'
        END AS obstacle
      FROM failed JOIN bridge_delegations AS d USING (job_id),
           LATERAL (
               SELECT bool_or(l.commands && $1::text[]) AS moves,
                      bool_or(NOT l.is_command AND NOT CASE
                          -- A message that still waits may yet fail at the same limit.
                          WHEN l.reason IS NULL THEN failed.resets_at_ms > 0 AND NOT failed.is_due
                          ELSE l.failed_early AND failed.resets_at_ms > 0
                               AND abs(coalesce(l.resets_at_ms, 0) - failed.resets_at_ms) < $3
                          END) AS overtakes
                 FROM bridge_delegations AS l
                WHERE l.seq > d.seq AND l.ghost = d.ghost AND l.origin <> 'late'
                  AND coalesce(l.context_key, l.room_id) IN (bridge_conversation_key(d), d.moved_to)
                  AND l.start_by_ms IS NULL AND (l.reason IS NULL OR l.reason <> ALL ($2::text[]))
           ) AS later
)

-- name: one_job
-- The job $4, which is failing now, at a limit that ends at $5 or with 0 at none.
failed AS (SELECT $4::text AS job_id, $5::bigint AS resets_at_ms, false AS is_due)

-- name: read_obstacle
SELECT obstacle FROM obstacles;

-- name: stored_jobs
failed AS (
    SELECT job_id, coalesce(resets_at_ms, 0) AS resets_at_ms, next_at <= statement_timestamp() AS is_due
      FROM bridge_schedules JOIN bridge_delegations ON job_id = retry_job
     WHERE is_automatic AND bridge_schedules.state <> 'ended'
)

-- name: list_obsolete
-- The continuations that must not run. $4: how late one may be.
SELECT s.*, coalesce(obstacle, 'late') AS obstacle
  FROM bridge_schedules AS s JOIN obstacles ON job_id = retry_job
 WHERE is_automatic AND state <> 'ended'
   AND (obstacle IS NOT NULL OR next_at < statement_timestamp() - $4::interval)
   FOR UPDATE OF s;

-- name: join
-- Add the job $1 to its sender's continuation after the same limit, if it did no work itself.
-- $2: `SAME_LIMIT_MS`.
UPDATE bridge_schedules AS s SET retry_with = s.retry_with || d.job_id, generation = s.generation + 1
  FROM bridge_delegations AS d, bridge_delegations AS head
 WHERE d.job_id = $1 AND d.continue_at IS NOT NULL AND d.retried_by IS NULL
   AND d.failed_early AND d.commands = '{}' AND d.start_by_ms IS NULL
   AND s.is_automatic AND s.state = 'active' AND s.next_at > statement_timestamp()
   AND head.job_id = s.retry_job AND head.retried_by IS NULL AND NOT (d.separate OR head.separate)
   AND (head.sender, head.ghost, coalesce(head.context_key, head.room_id))
       = (d.sender, d.ghost, coalesce(d.context_key, d.room_id))
   AND head.resets_at_ms > 0 AND abs(d.resets_at_ms - head.resets_at_ms) < $2
RETURNING true;

-- name: read_failed
-- The job $1, if its notice is in the room and still holds.
SELECT primary_event_id AS event_id, coalesce(moved_to, room_id) AS room_id, ghost, sender, plain,
       CASE WHEN moved_to IS NULL THEN thread_root END AS thread_root,
       CASE WHEN moved_to IS NOT NULL THEN NULL
            WHEN origin = 'late' THEN nullif(bridge_conversation_key(d), room_id)
            ELSE context_key END AS context_key, continue_at
  FROM bridge_delegations AS d
 WHERE job_id = $1 AND continue_at IS NOT NULL AND retried_by IS NULL AND primary_event_id IS NOT NULL
   AND reason IN ('run_failed', 'task_interrupted');

-- name: mark_automatic
UPDATE bridge_schedules SET is_automatic = true, retry_job = $2, retry_with = '{}' WHERE schedule_id = $1;

-- name: mark_job
-- The new job $1 is a continuation, which expires at $2.
UPDATE bridge_delegations SET start_by_ms = $2 WHERE job_id = $1;

-- name: count
-- The retry $1 inherits the count of the job $2. A continuation adds to it, and if it has lost a
-- race, nobody needs to be told.
UPDATE bridge_delegations AS d
   SET continuations = old.continuations + (d.start_by_ms IS NOT NULL)::integer,
       notice_pending = CASE WHEN d.start_by_ms IS NULL THEN d.notice_pending END
  FROM bridge_delegations AS old WHERE d.job_id = $1 AND old.job_id = $2;

-- name: withdraw
-- Keep the jobs of sender $2 in room $1 from continuing, and return them. With the event $3, only
-- the job that it belongs to; anybody's if $2 is NULL. A job that has not ended is locked first.
WITH job AS (
    UPDATE bridge_delegations AS d SET continue_at = NULL
     WHERE job_id = ANY (ARRAY(SELECT job_id FROM bridge_delegations
                                WHERE terminal_at IS NULL AND continue_at IS NOT NULL)
                         || ARRAY(SELECT retry_job FROM bridge_schedules
                                   WHERE is_automatic AND state <> 'ended'))
       AND coalesce(moved_to, room_id) = $1 AND sender = coalesce($2, sender)
       AND ($3::text IS NULL OR $3 = ANY (ARRAY[event_id, primary_event_id] || retry_events)
            OR $3 IN (SELECT event_id FROM bridge_delegations WHERE merged_into = d.job_id))
    RETURNING job_id
)
SELECT ARRAY(SELECT job_id FROM job);

-- name: of_jobs
SELECT * FROM bridge_schedules
 WHERE is_automatic AND state <> 'ended' AND retry_job = ANY ($1::text[]) FOR UPDATE;
