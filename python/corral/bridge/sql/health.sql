-- The database query of the readiness check.

-- name: probe
-- Whether the database accepts writes.
SELECT NOT pg_is_in_recovery() AND current_setting('transaction_read_only') = 'off';
