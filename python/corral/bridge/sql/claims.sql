-- This deployment's claims on ordinary Matrix accounts.

-- name: add
-- A ledger of release 0.4 and its backups must get the same id. They share their first sync.
INSERT INTO bridge_account_claims (user_id, deployment)
VALUES ($1, coalesce(
    (SELECT md5(to_char(first_sync_at AT TIME ZONE 'UTC', 'YYYYMMDDHH24MISSUS'))
       FROM bridge_accounts WHERE user_id = $1), $2))
ON CONFLICT DO NOTHING;

-- name: standing
SELECT c.*, c.storage_id IS DISTINCT FROM bridge_storage_id() AS is_new_storage,
       coalesce(take_over_until > statement_timestamp(), false) AS may_take_over,
       a.position IS NOT NULL AS has_synced, a.access_token IS NOT NULL AS has_login
  FROM bridge_account_claims AS c LEFT JOIN bridge_accounts AS a USING (user_id)
 WHERE user_id = $1;

-- name: claim
-- It uses up the permission to take over. $2 is the start that the caller has read, and $7
-- whether another deployment has had the account since this one used it.
UPDATE bridge_account_claims
   SET generation = $3, generation_id = $4, start = $5, start_id = $6,
       storage_id = bridge_storage_id(), refusal = NULL, take_over_until = NULL,
       taken_back_at = CASE WHEN $7 THEN statement_timestamp() ELSE taken_back_at END
 WHERE user_id = $1 AND start_id = $2
RETURNING true;

-- name: refuse
UPDATE bridge_account_claims SET refusal = $3, storage_id = bridge_storage_id()
 WHERE user_id = $1 AND start_id = $2;

-- name: allow_take_over
UPDATE bridge_account_claims SET take_over_until = statement_timestamp() + $2::interval
 WHERE user_id = $1;
