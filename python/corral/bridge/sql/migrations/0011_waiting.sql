-- oldest: 1
-- Plain direct chats, `!retry`, and order across a room upgrade.
ALTER TABLE bridge_delegations
    ADD COLUMN plain      boolean NOT NULL DEFAULT false,  -- answered without quote or placeholder
    ADD COLUMN retry_of   text,  -- the first job of the request that this one repeats
    ADD COLUMN retried_by text;  -- the job that repeats this one
CREATE INDEX bridge_delegations_moved ON bridge_delegations (moved_to, seq)
    WHERE terminal_at IS NULL AND moved_to IS NOT NULL;
CREATE INDEX bridge_delegations_retryable ON bridge_delegations (sender)
    WHERE reason IN ('task_interrupted', 'task_lost', 'task_timeout', 'task_unreachable',
                     'call_uncertain');

-- The thread in a context key ("ROOM THREAD", and a line more after `!new`), or '' for a room's.
CREATE FUNCTION bridge_context_thread(context_key text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT split_part(split_part(coalesce(context_key, ''), E'\n', 1), ' ', 2)
$$;
