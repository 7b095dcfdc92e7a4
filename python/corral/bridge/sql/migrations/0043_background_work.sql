-- oldest: 1
-- What a notice needs to find the background work that its command means.
ALTER TABLE bridge_room_notices
    ADD COLUMN context_key text,  -- the conversation that its message would continue
    ADD COLUMN any_agent   boolean NOT NULL DEFAULT false;  -- its message named none of several

-- The key of a job's conversation. Late output is stored in a branch, so that it cannot bring an
-- ended conversation back. It belongs to the current one only if it has that one's context.
CREATE FUNCTION bridge_conversation_key(job bridge_delegations) RETURNS text
LANGUAGE sql STABLE AS $$
    SELECT coalesce(
        (SELECT room_id FROM bridge_contexts
          WHERE job.origin = 'late' AND ghost = job.ghost AND context_id = job.context_id
            AND room_id = split_part(job.context_key, E'\n', 1)),
        job.context_key, job.room_id)
$$;
