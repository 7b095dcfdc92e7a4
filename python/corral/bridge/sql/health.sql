-- The queries that an idle bridge repeats.

-- name: probe
-- Whether the database accepts writes.
SELECT NOT pg_is_in_recovery() AND current_setting('transaction_read_only') = 'off';

-- name: has_work
-- Whether any loop that uses `periodic.Pace` may have something to do. A second worker counts,
-- because it may be dead or stalled. `min` reads an index, where `EXISTS` may scan every schedule.
SELECT EXISTS (SELECT FROM bridge_delegations WHERE terminal_at IS NULL)
    OR EXISTS (SELECT FROM bridge_delegations WHERE notice_pending IS NOT NULL)
    OR EXISTS (SELECT FROM bridge_delegations WHERE cancel_due_at <= statement_timestamp())
    OR EXISTS (SELECT FROM bridge_room_notices WHERE done_at IS NULL)
    OR EXISTS (SELECT FROM bridge_encrypted_events WHERE outcome IS NULL)
    OR (SELECT min(open_job_id) FROM bridge_schedules) IS NOT NULL
    OR coalesce((SELECT min(wake_at) FROM bridge_schedules WHERE wake_at IS NOT NULL)
                < statement_timestamp() + interval '2 seconds', false)
    OR (SELECT min(due_at) FROM bridge_issues WHERE NOT summarised AND state = 'running') IS NOT NULL
    OR coalesce((SELECT min(due_at) FROM bridge_issues WHERE NOT summarised AND state = 'waiting')
                < statement_timestamp() + interval '2 seconds', false)
    OR (SELECT min(due_at) FROM bridge_issues  -- whose summary may become due
         WHERE NOT summarised AND (state = 'ended' OR summaries = 0)) IS NOT NULL
    OR EXISTS (SELECT FROM bridge_workers OFFSET 1);
