-- oldest: 1
-- What a notice needs to find the background work that its command means.
ALTER TABLE bridge_room_notices
    ADD COLUMN context_key text,  -- the conversation that its message would continue
    ADD COLUMN any_agent   boolean NOT NULL DEFAULT false;  -- its message named none of several

-- Whether a job's conversation is still the one that a new message in its place would continue.
CREATE FUNCTION bridge_is_current(job bridge_delegations) RETURNS boolean LANGUAGE sql STABLE AS $$
    SELECT EXISTS (SELECT FROM bridge_contexts
                    WHERE (room_id, ghost, context_id)
                          = (coalesce(job.context_key, job.room_id), job.ghost, job.context_id))
$$;
