-- `!drop`. See corral/bridge/ledger/issue_tasks/drops.py.

-- name: store
-- An older bridge posts the notice's body $6, and deletes nothing.
WITH notice AS (
    UPDATE bridge_room_notices SET body = $6 WHERE notice_id = $1 RETURNING notice_id
)
INSERT INTO bridge_drops (notice_id, number, project, is_confirmed, by_power)
SELECT notice_id, $2, $3, $4, $5 FROM notice;

-- name: read
SELECT d.*, n.kind = 'drop' AS is_open, n.body,
       extract(epoch FROM statement_timestamp() - n.created_at)::float8 AS age_s
  FROM bridge_drops AS d JOIN bridge_room_notices AS n USING (notice_id) WHERE notice_id = $1;

-- name: list_candidates
-- The tasks for the issue of drop $1 that are older than it, and are in its room or its sender's.
SELECT i.* FROM bridge_drops AS d JOIN bridge_room_notices AS n USING (notice_id)
  JOIN bridge_issues AS i ON i.number = d.number AND i.accepted_at <= n.created_at
 WHERE notice_id = $1 AND (i.room_id = n.room_id OR i.owner = n.sender)
   AND lower(d.project) IN ('', lower(i.project))
 ORDER BY i.seq;

-- name: begin
UPDATE bridge_drops SET task_ids = $2, spares_others = $3 WHERE notice_id = $1;

-- name: list_tasks
SELECT * FROM bridge_issues WHERE task_id = ANY ($1::text[]) ORDER BY seq;

-- name: has_open_work
-- Whether one of the tasks $1 has not ended, or its conversation has an open job.
SELECT EXISTS (SELECT FROM bridge_issues AS i
                WHERE task_id = ANY ($1::text[])
                  AND (state <> 'ended' OR EXISTS (
                          SELECT FROM bridge_delegations AS d
                           WHERE d.terminal_at IS NULL AND d.ghost = i.ghost
                             AND bridge_task_context(d.context_key) = i.context_id)));

-- name: list_asked
-- What the sender of drop $1 had been asked about when they wrote it.
SELECT unnest(earlier.asked)
  FROM bridge_room_notices AS n, bridge_drops AS earlier JOIN bridge_room_notices AS e USING (notice_id)
 WHERE n.notice_id = $1 AND e.sender = n.sender AND earlier.asked_at <= n.created_at;

-- name: announce_wait
INSERT INTO bridge_room_notices (notice_id, kind, room_id, ghost, sender, reply_to, thread_root, body)
SELECT 'wait-' || notice_id, 'delayed', room_id, ghost, sender, reply_to, thread_root, $2
  FROM bridge_room_notices WHERE notice_id = $1 AND kind = 'drop'
ON CONFLICT DO NOTHING;

-- name: finish
-- Give drop $1 its reply $2, unless it has one. $3: the work that this reply asks about.
WITH notice AS (
    UPDATE bridge_room_notices SET kind = 'issue_stop', body = $2
     WHERE notice_id = $1 AND kind = 'drop' RETURNING notice_id
)
UPDATE bridge_drops SET asked = $3, asked_at = statement_timestamp()
 WHERE notice_id = (SELECT notice_id FROM notice);

-- name: mark_dropped
-- A task that has led to a pull request keeps that outcome, unless it could be continued.
UPDATE bridge_issues SET reason = 'dropped'
 WHERE task_id = ANY ($1::text[]) AND state = 'ended' AND (reason = 'stopped' OR pull_number IS NULL);

-- name: stop
-- End the drops of sender $2 in room $1. Their bodies already say that they have not finished.
UPDATE bridge_room_notices SET kind = 'issue_stop'
 WHERE done_at IS NULL AND room_id = $1 AND sender = $2 AND kind = 'drop'
RETURNING notice_id;

-- name: list_open
SELECT DISTINCT d.number FROM bridge_room_notices AS n JOIN bridge_drops AS d USING (notice_id)
 WHERE n.done_at IS NULL AND n.kind = 'drop' AND n.room_id = $1 ORDER BY 1;
