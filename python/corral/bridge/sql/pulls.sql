-- Followed pull requests. An event becomes a job: a turn has the origin `pull`, and a notice the
-- origin `late`. A turn keeps its event's notice, and becomes that if it may not run.

-- name: mark_seen
INSERT INTO bridge_seen VALUES ($1) ON CONFLICT DO NOTHING RETURNING true;

-- name: read
SELECT room_id, thread_root, plain, owner, has_person, context_id, task, task_seq,
       bridge_pull_stopped_at(ghost, pull) AS stopped_at
  FROM bridge_pulls WHERE ghost = $1 AND pull = $2 FOR UPDATE;

-- name: request
-- The latest attempt at the task $2 of agent $1.
SELECT coalesce(moved_to, room_id) AS room_id, CASE WHEN moved_to IS NULL THEN thread_root END AS thread_root,
       plain, sender, origin, pull, min(seq) OVER () AS task_seq
  FROM bridge_delegations AS d
 WHERE ghost = $1 AND bridge_first_job(d) = $2 AND (origin <> 'late' OR pull IS NOT NULL)
 ORDER BY seq DESC LIMIT 1;

-- name: write
INSERT INTO bridge_pulls (ghost, pull, number, room_id, thread_root, plain, owner, has_person,
                          context_id, task, task_seq, stopped_at)
VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12)
ON CONFLICT (ghost, pull) DO UPDATE
   SET (number, room_id, thread_root, plain, owner, has_person, context_id, task, task_seq, stopped_at)
       = ($3, $4, $5, $6, $7, $8, $9, $10, $11, $12), changed_at = statement_timestamp();

-- name: remove
DELETE FROM bridge_pulls WHERE ghost = $1 AND pull = $2;

-- name: set_event
-- A notice follows the reply of the job $7, if that is still being posted.
UPDATE bridge_delegations
   SET pull = $2, pull_event = $3, pull_notice = $4, rings = $5, audience = $6, after_job = $7,
       expires = false
 WHERE job_id = $1;

-- name: find_obstacles
-- Whether the turn $1 is stopped, and the job behind which it waits for an earlier turn.
SELECT bridge_is_follow_up_stopped(d) AS is_stopped,
       (SELECT coalesce(e.failed_job, e.job_id) FROM bridge_delegations AS e
         WHERE e.terminal_at IS NULL AND e.origin = 'pull' AND e.context_id = d.context_id
           AND coalesce(e.request_seq, e.seq) < coalesce(d.request_seq, d.seq)
         ORDER BY e.retry_at IS NULL LIMIT 1) AS earlier_job
  FROM bridge_delegations AS d WHERE job_id = $1;

-- name: find_waiting_message
-- A person's message that waits behind the turn $1 in its room.
SELECT m.job_id FROM bridge_delegations AS d
  JOIN bridge_delegations AS m
    ON m.terminal_at IS NULL AND m.room_id = coalesce(d.moved_to, d.room_id) AND m.seq > d.seq
 WHERE d.job_id = $1 AND m.origin = 'message' AND m.state = 'pending' AND bridge_queues_behind(m, d)
 LIMIT 1;

-- name: drop_retry
-- The waiting retry $1 becomes the notice $2.
UPDATE bridge_delegations
   SET origin = 'late', pull_notice = $2, rings = $3, retry_at = NULL, wait_cause = NULL,
       waiting_since = NULL, generation = generation + 1
 WHERE job_id = $1 AND state = 'pending' AND retry_at IS NOT NULL
RETURNING pg_notify('bridge_work', '');

-- name: find_by_message
-- The pull request of the message $1 in room $2.
SELECT p.ghost, p.pull, p.number, p.owner FROM bridge_links AS l JOIN bridge_pulls AS p USING (ghost, pull)
 WHERE l.event_id = $1 AND l.room_id = $2;

-- name: stop
UPDATE bridge_pulls SET stopped_at = statement_timestamp() WHERE ghost = $1 AND pull = $2;

-- name: stop_work
-- Record the stop of agent $1's work for the task $3. If that is unknown, it may be any task that
-- the owner $4 began in the context $2 before $5.
WITH jobs AS (
    SELECT bridge_first_job(d) AS task, pull FROM bridge_delegations AS d
     WHERE ghost = $1 AND CASE $3 WHEN '' THEN context_id = $2 AND sender = $4 AND created_at < $5
                                  ELSE bridge_first_job(d) = $3 END
), tasks AS (
    INSERT INTO bridge_stopped_tasks (ghost, task)
    SELECT $1, task FROM (SELECT task FROM jobs UNION SELECT $3) AS named WHERE task <> ''
    ON CONFLICT DO NOTHING
)
UPDATE bridge_pulls SET stopped_at = greatest(stopped_at, $5)
 WHERE ghost = $1
   AND (pull IN (SELECT pull FROM jobs)
        OR $3 = '' AND context_id = $2 AND owner = $4
           AND NOT EXISTS (SELECT FROM bridge_delegations WHERE job_id = task AND created_at >= $5));

-- name: contexts
-- The conversations in room $2 whose pull requests agent $1 follows for the owner $3.
SELECT context_id FROM bridge_pulls WHERE ghost = $1 AND room_id = $2 AND owner = $3;

-- name: move
-- Ghost $2 has followed the upgrade of room $1 to room $3.
UPDATE bridge_pulls SET room_id = $3, thread_root = NULL WHERE room_id = $1 AND ghost = $2;

-- name: purge
WITH pulls AS (DELETE FROM bridge_pulls WHERE changed_at < statement_timestamp() - $1::interval)
DELETE FROM bridge_stopped_tasks AS t
 WHERE stopped_at < statement_timestamp() - $1::interval
   AND NOT EXISTS (SELECT FROM bridge_pulls AS p WHERE (p.ghost, p.task) = (t.ghost, t.task));

-- name: busy
-- The pull requests of agent $1 that have an open turn, and those of them whose turn asks a question.
SELECT ARRAY(SELECT pull FROM bridge_delegations AS d
              WHERE terminal_at IS NULL AND origin = 'pull' AND ghost = $1
                AND NOT bridge_is_follow_up_stopped(d)) AS working,
       ARRAY(SELECT pull FROM bridge_delegations
              WHERE terminal_at IS NULL AND origin = 'pull' AND ghost = $1
                AND state = 'awaiting_input') AS asking;
