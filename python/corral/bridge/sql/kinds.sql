-- The kind of a job's message. `core.chat.grammar` decides it.

-- name: store
UPDATE bridge_delegations SET kind = $2, commands = $3 WHERE job_id = $1;

-- name: list_unclassified
SELECT job_id, prompt, attachments, kind, commands FROM bridge_delegations
 WHERE terminal_at IS NULL AND kind IS NULL AND prompt IS NOT NULL;

-- name: classify
-- Store the kind $2 and the commands $3 of an older bridge's job $1, if its prompt is still $4.
-- That bridge had other rules for what is a command, and what may be merged.
UPDATE bridge_delegations
   SET kind = $2, commands = $3, is_command = ($2 = 'command'),
       mergeable = mergeable AND $2 = 'request'
 WHERE job_id = $1 AND kind IS NULL AND prompt = $4;
