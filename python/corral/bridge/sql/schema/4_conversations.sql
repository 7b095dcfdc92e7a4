-- The A2A context of each conversation. `room_id` holds a job's `context_key`, or else its room.
CREATE TABLE bridge_contexts (
    room_id    text        NOT NULL,
    ghost      text        NOT NULL,
    context_id text        NOT NULL,
    changed_at timestamptz NOT NULL DEFAULT statement_timestamp(),
    PRIMARY KEY (room_id, ghost)
);

-- The conversations that `!new` has ended. A row names a key, and no context: a conversation can
-- end before its first job has reached the agent.
CREATE TABLE bridge_predecessors (
    context_key text NOT NULL,  -- of the current conversation
    ghost       text NOT NULL,
    seq         bigint GENERATED ALWAYS AS IDENTITY,
    ended_key   text NOT NULL,
    PRIMARY KEY (context_key, ghost, seq)
);

-- The first of them that reached the agent. Its context id stands for the whole series.
CREATE VIEW bridge_lineages AS
SELECT DISTINCT ON (p.context_key, p.ghost) p.context_key, p.ghost, p.ended_key, c.context_id
  FROM bridge_predecessors AS p
  JOIN bridge_contexts AS c ON c.room_id = p.ended_key AND c.ghost = p.ghost
 ORDER BY p.context_key, p.ghost, p.seq;

-- Events through which a later message reaches an agent without a mention: the agent's own
-- messages, and the roots of threads in which it was asked. Rows outlive their jobs.
CREATE TABLE bridge_links (
    event_id    text        NOT NULL,
    ghost       text        NOT NULL,
    asker       text        NOT NULL,
    room_id     text        NOT NULL,
    own         boolean     NOT NULL,  -- the ghost sent it
    context_key text,
    pull        text,  -- it is a message about that pull request
    issue       text,  -- or about that task of bridge_issues
    used_at     timestamptz NOT NULL DEFAULT statement_timestamp(),
    PRIMARY KEY (event_id, ghost, asker)
);
CREATE INDEX bridge_links_by_age ON bridge_links (used_at);

-- The outbox for what an agent posts outside a job: hints, replies to commands, and alerts.
CREATE TABLE bridge_room_notices (
    -- Identity
    seq         bigint      GENERATED ALWAYS AS IDENTITY,
    notice_id   text        PRIMARY KEY,  -- also the Matrix transaction id
    kind        text        NOT NULL,
    created_at  timestamptz NOT NULL DEFAULT statement_timestamp(),

    -- Place
    room_id     text        NOT NULL,
    ghost       text        NOT NULL,
    sender      text        NOT NULL DEFAULT '',  -- whom it is for
    reply_to    text,
    thread_root text,
    notify      boolean     NOT NULL DEFAULT false,  -- it mentions that person
    context_key text,  -- the conversation that its message would continue
    any_agent   boolean     NOT NULL DEFAULT false,  -- its message named none of several
    first_job   text,  -- of the task whose work it ends

    -- Text. Most kinds get theirs when they are posted.
    body        text,  -- content: cleared once it is posted
    named_jobs  text[],  -- their messages are read from the room
    command     text,  -- content: an `!issue` that has no reply yet
    command_age_s float8    NOT NULL DEFAULT 0,  -- how old its message was at created_at
    plain       boolean     NOT NULL DEFAULT false,  -- its tasks are answered as in a direct chat
    selection   text,  -- of an `!issues`: 'all', or issues' numbers
    issue       text,  -- the task in bridge_issues that a reply to it reaches

    -- Outcome
    event_id    text,
    done_at     timestamptz
);
CREATE INDEX bridge_room_notices_open ON bridge_room_notices (seq) WHERE done_at IS NULL;
CREATE INDEX bridge_room_notices_by_message ON bridge_room_notices (reply_to)
    WHERE reply_to IS NOT NULL;
CREATE UNIQUE INDEX bridge_room_notices_removed ON bridge_room_notices (ghost, room_id)
    WHERE kind = 'agent_removed';
CREATE INDEX bridge_alert_messages ON bridge_room_notices (created_at) WHERE kind = 'alert';

-- The windows in which a repeated refusal gets no further notice.
CREATE TABLE bridge_notice_windows (
    subject bytea       PRIMARY KEY,  -- a digest of the reason, room, agent and sender
    job_id  text        NOT NULL,     -- the job that got the notice
    ends_at timestamptz NOT NULL
);

-- Cached names, for the operator's listings.
CREATE TABLE bridge_room_names (
    room_id text        PRIMARY KEY,
    name    text,
    read_at timestamptz NOT NULL DEFAULT statement_timestamp()
);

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
