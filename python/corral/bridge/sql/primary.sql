-- A promotion raises the timeline, which is the first eight digits of a log file's name.
-- name: identify
SELECT (SELECT system_identifier FROM pg_control_system()) AS cluster,
       ('x' || left(pg_walfile_name(pg_current_wal_lsn()), 8))::bit(32)::int AS timeline,
       pg_postmaster_start_time() AS started;

-- Scans both tables. It runs only when several hosts accept writes.
-- name: last_write
SELECT coalesce(extract(epoch FROM greatest(
    (SELECT max(committed_at) FROM bridge_appservice_transactions),
    (SELECT max(greatest(created_at, prepared_at, terminal_at)) FROM bridge_delegations)
)), 0)::float8;
