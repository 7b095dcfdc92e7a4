-- Users and agents that the operator has declared, and may have removed since.

-- name: list_users
SELECT user_id, created FROM bridge_declared_users;

-- name: record_user
INSERT INTO bridge_declared_users AS known (user_id, created) VALUES ($1, $2)
ON CONFLICT (user_id) DO UPDATE SET created = known.created OR excluded.created;

-- name: purge_removal_notices
-- The agents $1 are configured, so a later removal gets a notice again.
DELETE FROM bridge_room_notices WHERE kind = 'agent_removed' AND ghost = ANY ($1::text[]);
