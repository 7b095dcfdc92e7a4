-- oldest: 1
-- Late output: how far each agent's tasks have been admitted, and the order of their jobs.
CREATE TABLE bridge_late_cursors (
    ghost        text   PRIMARY KEY,
    cursor       bigint NOT NULL,
    -- The last task that got no job, because it had no room or its sender has lost access.
    skipped_task text,
    skipped_why  text,
    skipped_at   timestamptz
);

ALTER TABLE bridge_delegations ADD COLUMN after_job text;  -- the reply that late output follows

-- Whether a job waits for an older one of its room. Late output does not wait for turns: one of
-- them may be waiting for the answer to its question.
CREATE FUNCTION bridge_queues_behind(job bridge_delegations, older bridge_delegations)
RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT job.origin <> 'late' OR job.after_job IS NOT DISTINCT FROM older.job_id
        OR (older.origin = 'late' AND older.state <> 'awaiting_input')
$$;
