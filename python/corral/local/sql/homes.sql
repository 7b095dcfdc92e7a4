-- Queries of an agent's ledger, which is SQLite.

-- name: senders
SELECT DISTINCT sender FROM turns;
