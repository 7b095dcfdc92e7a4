-- oldest: 1
-- Issue tasks and follow-up turns are ordered by their own conversations, which a reply continues.

-- The context id in the key of an issue task's or a follow-up's conversation, or else NULL.
CREATE FUNCTION bridge_task_context(context_key text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT nullif(split_part(split_part(context_key, E'\n', 2), ':', 3), '')
$$;

-- What orders an agent's jobs in a room, with order per conversation: a task's context id, the
-- thread in a context key ("ROOM THREAD", and a line more after `!new`), or '' for a room's.
CREATE OR REPLACE FUNCTION bridge_context_thread(context_key text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT coalesce(bridge_task_context(context_key),
                    split_part(split_part(coalesce(context_key, ''), E'\n', 1), ' ', 2))
$$;

-- Each event that a job posts gets a row in bridge_links. It has a task's key only if the job may
-- have reached the agent, because a pull request's notice has no conversation to continue.
CREATE OR REPLACE FUNCTION bridge_link(job bridge_delegations, sent text[]) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    in_task boolean := bridge_task_context(job.context_key) IS NOT NULL
                       AND (job.task_id IS NOT NULL OR job.attempts > job.never_left);
BEGIN
    INSERT INTO bridge_links AS l (event_id, ghost, asker, room_id, own, context_key, pull, issue)
    SELECT DISTINCT id, job.ghost, job.sender, coalesce(job.moved_to, job.room_id),
           (id = ANY (sent)) IS TRUE,
           CASE WHEN in_task AND id = ANY (sent) THEN job.context_key
                ELSE split_part(job.context_key, E'\n', 1) END,
           CASE WHEN id = ANY (sent) THEN job.pull END, CASE WHEN id = ANY (sent) THEN job.issue END
      FROM unnest(sent || coalesce(job.thread_root, job.event_id)) AS id
     WHERE id IS NOT NULL
    ON CONFLICT (event_id, ghost, asker) DO UPDATE
       SET used_at = excluded.used_at,
           context_key = CASE WHEN in_task AND excluded.own THEN excluded.context_key ELSE l.context_key END;
END $$;

-- The stop of a follow-up holds for its pull request, and any other, also a reply's, for the job's task.
CREATE OR REPLACE FUNCTION bridge_record_stop(job bridge_delegations) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF job.pull IS NULL OR job.origin = 'message' THEN
        INSERT INTO bridge_stopped_tasks (ghost, task) VALUES (job.ghost, bridge_first_job(job))
        ON CONFLICT (ghost, task) DO UPDATE SET stopped_at = excluded.stopped_at;
    ELSE
        UPDATE bridge_pulls SET stopped_at = statement_timestamp()
         WHERE ghost = job.ghost AND pull = job.pull;
    END IF;
END $$;
