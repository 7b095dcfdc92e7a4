-- Sessions and sync positions of ordinary Matrix accounts.

-- name: add
INSERT INTO bridge_accounts (user_id, homeserver_url, device_id) VALUES ($1, $2, $3)
ON CONFLICT (user_id) DO UPDATE SET homeserver_url = $2;

-- name: homeserver_url
SELECT homeserver_url FROM bridge_accounts WHERE user_id = ANY ($1::text[]) LIMIT 1;

-- name: account
SELECT *, extract(epoch FROM statement_timestamp() - first_sync_at)::float AS first_sync_age_s,
       extract(epoch FROM statement_timestamp() - synced_at)::float AS sync_age_s,
       shared_at > statement_timestamp() - interval '1 day' AS is_shared
  FROM bridge_accounts WHERE user_id = $1;

-- name: lock_session
-- The transaction stays open while the homeserver is asked for a token.
SELECT *, set_config('idle_in_transaction_session_timeout', '60s', true)
  FROM bridge_accounts WHERE user_id = $1 FOR UPDATE;

-- name: save_session
-- $5 is 1 for a login and 0 for a refresh.
UPDATE bridge_accounts
   SET device_id = $2, access_token = $3, refresh_token = $4, logins = logins + $5
 WHERE user_id = $1
RETURNING *;

-- name: save_problem
UPDATE bridge_accounts SET problem = $2, problem_reason = $3 WHERE user_id = $1;

-- name: mark_restored
-- $2 the number of batches that the homeserver knows of. Before the first sync it only continues.
UPDATE bridge_accounts SET batches = $2, restored = position IS NOT NULL
 WHERE user_id = $1 AND batches < $2
RETURNING restored;

-- name: mark_backlog
UPDATE bridge_accounts SET has_backlog = true WHERE user_id = $1;

-- name: mark_shared
UPDATE bridge_accounts SET shared_at = statement_timestamp() WHERE user_id = $1;

-- name: advance
-- From the position $2 to $3. It fails after a restore, or if another process has moved on.
UPDATE bridge_accounts
   SET position = $3, batches = batches + $4, restored = false, has_backlog = false,
       first_sync_at = coalesce(first_sync_at, statement_timestamp()),
       synced_at = statement_timestamp()
 WHERE user_id = $1 AND position IS NOT DISTINCT FROM $2
RETURNING batches;

-- name: mark_unknown
UPDATE bridge_accounts SET unknown_people = array_append(array_remove(unknown_people, $2), $2)
 WHERE user_id = $1;

-- name: mark_known
UPDATE bridge_accounts
   SET unknown_people = ARRAY(SELECT unnest(unknown_people) EXCEPT SELECT unnest($2::text[]))
 WHERE user_id = $1 AND unknown_people && $2;

-- name: add_chat
UPDATE bridge_accounts SET chats_with = array_append(chats_with, $2) WHERE user_id = $1;
