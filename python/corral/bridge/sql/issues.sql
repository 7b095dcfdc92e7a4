-- Issue tasks. corral/bridge/ledger/issue_tasks/issues.py has their states.

-- name: mark_seen
INSERT INTO bridge_seen VALUES ($1) ON CONFLICT DO NOTHING RETURNING true;

-- name: is_seen
SELECT EXISTS (SELECT FROM bridge_seen WHERE mention = $1);

-- name: read
SELECT * FROM bridge_issues WHERE task_id = $1;

-- name: read_open
-- A task that has moved to a fallback is still open for its first agent.
SELECT * FROM bridge_issues
 WHERE $1 IN (ghost, moved_from) AND repository = $2 AND number = $3 AND state <> 'ended';

-- name: read_any
-- An open task of any agent for issue $2 of repository $1.
SELECT * FROM bridge_issues WHERE repository = $1 AND number = $2 AND state <> 'ended' ORDER BY seq LIMIT 1;

-- name: read_last
-- The latest task of owner $5 in room $4 that has reached the agent.
SELECT * FROM bridge_issues
 WHERE ghost = $1 AND repository = $2 AND number = $3 AND room_id = $4 AND owner = $5
   AND (continues OR starts > 0 AND obstacle IS NULL)
 ORDER BY seq DESC LIMIT 1;

-- name: find_withdrawn
-- The issue's latest task, if it has lost its label before it began.
SELECT task_id
  FROM (SELECT * FROM bridge_issues WHERE $1 IN (ghost, moved_from) AND repository = $2 AND number = $3
         ORDER BY seq DESC LIMIT 1) AS latest
 WHERE state = 'ended' AND reason IN ('withdrawn', 'unlabelled') AND NOT continues AND paused_at IS NULL;

-- name: delete_withdrawn
DELETE FROM bridge_issues WHERE task_id = $1 AND state = 'ended';

-- name: count_waiting
SELECT count(*) FROM bridge_issues WHERE ghost = $1 AND state = 'waiting' AND NOT summarised;

-- name: insert
INSERT INTO bridge_issues (task_id, ghost, project, repository, number, digest, by_label, instructions,
                           owner, room_id, thread_root, plain, context_key, context_id, continues,
                           handed_over_s, title, anyway, model, model_name)
VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19, $20);

-- name: end_waiting
-- End those of the tasks $1 that wait, for the reason $2.
UPDATE bridge_issues
   SET state = 'ended', reason = $2, ended_at = statement_timestamp(), instructions = NULL, wait_cause = NULL
 WHERE task_id = ANY ($1::text[]) AND state = 'waiting'
RETURNING *;

-- name: mark_stopped
-- The scheduler ends these once they have no open job, instead of letting them wait again.
UPDATE bridge_issues SET reason = 'stopped' WHERE task_id = ANY ($1::text[]) AND state = 'running';

-- name: record_stopper
UPDATE bridge_issues SET stopped_by = nullif($2, '') WHERE task_id = ANY ($1::text[]) AND state <> 'ended';

-- name: record_stops
-- Those of the tasks $1 that were paused may have a pull request, and no job whose stop ends its follow-ups.
INSERT INTO bridge_stopped_tasks (ghost, task)
SELECT ghost, job_id FROM bridge_issues
 WHERE task_id = ANY ($1::text[]) AND state <> 'ended' AND paused_at IS NOT NULL
ON CONFLICT (ghost, task) DO UPDATE SET stopped_at = excluded.stopped_at;

-- name: list_open
-- The open tasks of owner $2 in room $1.
SELECT * FROM bridge_issues WHERE room_id = $1 AND owner = $2 AND state <> 'ended' ORDER BY seq;

-- name: move
-- Ghost $2 has followed the upgrade of room $1 to room $3.
WITH moved AS (
    UPDATE bridge_issues SET first_room_id = $3, first_thread_root = NULL WHERE first_room_id = $1 AND moved_from = $2
)
UPDATE bridge_issues
   SET room_id = $3, thread_root = NULL, context_key = $3 || E'\n' || split_part(context_key, E'\n', 2)
 WHERE room_id = $1 AND ghost = $2;

-- name: is_being_dropped
-- Whether an open `!drop` has chosen task $1, or is about to.
SELECT EXISTS (SELECT FROM bridge_issues AS i JOIN bridge_drops AS d USING (number)
                 JOIN bridge_room_notices AS n USING (notice_id)
                WHERE i.task_id = $1 AND n.done_at IS NULL AND n.kind = 'drop'
                  AND coalesce(i.task_id = ANY (d.task_ids), i.owner = n.sender));

-- name: add_to_comment
-- Let the issue's comment speak for task $1. A deleted one is posted anew. $2 is a first comment's key.
INSERT INTO bridge_issue_comments AS c (repository, number, task_ids, ghost, project, key)
SELECT repository, number, ARRAY[task_id], ghost, project, $2 FROM bridge_issues WHERE task_id = $1
ON CONFLICT (repository, number) DO UPDATE
   SET task_ids = ARRAY(SELECT task_id FROM bridge_issues WHERE task_id = ANY (c.task_ids) OR task_id = $1),
       ghost = CASE WHEN c.is_deleted THEN excluded.ghost ELSE c.ghost END,
       project = CASE WHEN c.is_deleted THEN excluded.project ELSE c.project END,
       is_deleted = false, due_at = statement_timestamp();
