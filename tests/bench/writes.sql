-- name: settle
-- Does now what autovacuum would do once after the migrations.
VACUUM ANALYZE;

-- name: checkpoint
CHECKPOINT;

-- name: wal_bytes
SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint;
