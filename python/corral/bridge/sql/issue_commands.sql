-- `!issue`. See corral/bridge/ledger/issue_tasks/issue_commands.py.

-- name: store
UPDATE bridge_room_notices SET command = $2, plain = $3, command_age_s = $4 WHERE notice_id = $1;

-- name: read
SELECT command, body,
       command_age_s + extract(epoch FROM statement_timestamp() - created_at)::float8 AS age_s
  FROM bridge_room_notices WHERE notice_id = $1;

-- name: finish
-- Replace the command with its reply $2, unless it has one.
UPDATE bridge_room_notices SET command = NULL, body = $2 WHERE notice_id = $1 AND command IS NOT NULL;

-- name: drop
-- Give the commands of sender $2 in room $1 the reply $3.
UPDATE bridge_room_notices SET command = NULL, body = $3
 WHERE done_at IS NULL AND room_id = $1 AND sender = $2 AND command IS NOT NULL
RETURNING notice_id;

-- name: purge
-- A notice can end without its reply, for example after the agent has left the room.
UPDATE bridge_room_notices SET command = NULL WHERE done_at IS NOT NULL AND command IS NOT NULL;

-- name: announce_wait
INSERT INTO bridge_room_notices (notice_id, kind, room_id, ghost, sender, reply_to, thread_root, body)
SELECT 'wait-' || notice_id, 'delayed', room_id, ghost, sender, reply_to, thread_root, $2
  FROM bridge_room_notices WHERE notice_id = $1 AND command IS NOT NULL
ON CONFLICT DO NOTHING;

-- name: conversation
-- The chat $1 with agent $2, and whether a command from before $3 may still change its project, model or mode.
SELECT (SELECT context_id FROM bridge_contexts WHERE room_id = $1 AND ghost = $2) AS context_id,
       (SELECT context_id FROM bridge_lineages WHERE context_key = $1 AND ghost = $2) AS lineage,
       EXISTS (SELECT FROM bridge_delegations
                WHERE terminal_at IS NULL AND ghost = $2 AND coalesce(context_key, room_id) = $1
                  AND created_at <= $3 AND commands && ARRAY['project', 'model', 'mode']
                  AND (kind = 'command' OR state IN ('pending', 'a2a_prepared'))) AS changes_project;

-- name: choice
-- The job $1, if it runs the `!project` or `!model` above an `!issue`.
SELECT job_id, reason FROM bridge_delegations
 WHERE job_id = $1 AND (is_command OR state = 'denied' AND canceled_by IS NULL);

-- name: list_rooms
-- The rooms in which owner $1 has open tasks.
SELECT DISTINCT room_id FROM bridge_issues WHERE owner = $1 AND state <> 'ended';

-- name: list_waiting
SELECT number FROM bridge_issues WHERE room_id = $1 AND state = 'waiting' ORDER BY seq;
