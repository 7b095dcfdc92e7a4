-- oldest: 1
-- The reply to a command that was answered during a turn does not wait for that turn.
CREATE OR REPLACE FUNCTION bridge_queues_behind(job bridge_delegations, older bridge_delegations)
RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT NOT older.held
       AND job.steering IS DISTINCT FROM 'accepted'
       AND (job.origin <> 'late' OR job.after_job IS NOT DISTINCT FROM older.job_id
            OR (older.origin = 'late' AND older.state <> 'awaiting_input'))
       AND (job.ghost = older.ghost
            OR job.state = 'pending' AND job.wait_cause IS NULL
               AND NOT bridge_is_offline(coalesce(older.moved_to, older.room_id), older.ghost))
$$;
