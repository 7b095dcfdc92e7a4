-- name: synapse_users_table
SELECT 1 FROM sqlite_master WHERE type = 'table' AND name = 'users';

-- name: synapse_user
SELECT 1 FROM users LIMIT 1;
