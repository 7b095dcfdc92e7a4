-- oldest: 1
-- Conversations in rooms: access defaults, attachments, threads, upgrades and room notices.

-- A ledger that existed before this transaction keeps its open access defaults.
CREATE TABLE bridge_access (open_by_default boolean PRIMARY KEY);
INSERT INTO bridge_access
SELECT EXISTS (SELECT FROM bridge_migrations WHERE applied_at < transaction_timestamp());

ALTER TABLE bridge_delegations
    ADD COLUMN attachments text,  -- content: JSON, cleared when the job ends
    ADD COLUMN context_key text,  -- used instead of room_id as the key of bridge_contexts
    ADD COLUMN moved_to    text,  -- the room that replaced room_id
    ADD COLUMN expires     boolean NOT NULL DEFAULT false;  -- message_age_max_s applies
ALTER TABLE bridge_delegations ALTER COLUMN expires SET DEFAULT true;
ALTER TABLE bridge_delegation_controls ADD COLUMN attachments text;

-- A trigger, so that the previous release also clears the column after a rollback.
CREATE FUNCTION bridge_clear_attachments() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.attachments := NULL;
    RETURN NEW;
END $$;
CREATE TRIGGER bridge_clear_attachments BEFORE UPDATE OF terminal_at ON bridge_delegations
    FOR EACH ROW WHEN (NEW.terminal_at IS NOT NULL AND NEW.attachments IS NOT NULL)
    EXECUTE FUNCTION bridge_clear_attachments();
CREATE TRIGGER bridge_clear_attachments BEFORE UPDATE OF terminal_at ON bridge_delegation_controls
    FOR EACH ROW WHEN (NEW.terminal_at IS NOT NULL AND NEW.attachments IS NOT NULL)
    EXECUTE FUNCTION bridge_clear_attachments();

-- Events through which a later message reaches an agent without a mention: the ghost's own
-- messages, and the roots of threads in which it was asked. Rows outlive their jobs.
CREATE TABLE bridge_links (
    event_id    text        NOT NULL,
    ghost       text        NOT NULL,
    asker       text        NOT NULL,
    room_id     text        NOT NULL,
    own         boolean     NOT NULL,  -- the ghost sent it
    context_key text,
    used_at     timestamptz NOT NULL DEFAULT statement_timestamp(),
    PRIMARY KEY (event_id, ghost, asker)
);
CREATE INDEX bridge_links_by_age ON bridge_links (used_at);

CREATE FUNCTION bridge_link(job bridge_delegations, sent text[]) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO bridge_links (event_id, ghost, asker, room_id, own, context_key)
    SELECT DISTINCT id, job.ghost, job.sender, coalesce(job.moved_to, job.room_id),
           (id = ANY (sent)) IS TRUE, split_part(job.context_key, E'\n', 1)
      FROM unnest(sent || coalesce(job.thread_root, job.event_id)) AS id
     WHERE id IS NOT NULL
    ON CONFLICT (event_id, ghost, asker) DO UPDATE SET used_at = excluded.used_at;
END $$;

CREATE FUNCTION bridge_link_job() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM bridge_link(
        NEW, NEW.part_event_ids || ARRAY[NEW.primary_event_id, NEW.edit_event_id, NEW.notice_event_id]);
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_link_job
    AFTER UPDATE OF primary_event_id, edit_event_id, part_event_ids, notice_event_id
    ON bridge_delegations FOR EACH ROW
    WHEN (coalesce(NEW.reason, '') NOT IN ('sender_not_allowed', 'room_not_allowed', 'not_a_member'))
    EXECUTE FUNCTION bridge_link_job();

CREATE FUNCTION bridge_link_control() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM bridge_link(d, ARRAY[NEW.event_id]) FROM bridge_delegations AS d
      WHERE d.job_id = NEW.job_id;
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_link_control AFTER UPDATE OF event_id ON bridge_delegation_controls
    FOR EACH ROW WHEN (NEW.event_id IS NOT NULL) EXECUTE FUNCTION bridge_link_control();

-- Open jobs first, then the newest: the limit keeps the migration short on a large ledger.
SELECT count(bridge_link(d, d.part_event_ids || ARRAY[d.primary_event_id, d.edit_event_id]
             || ARRAY(SELECT event_id FROM bridge_delegation_controls WHERE job_id = d.job_id)))
  FROM bridge_delegations AS d
 WHERE d.job_id IN (SELECT job_id FROM bridge_delegations WHERE primary_event_id IS NOT NULL
                     ORDER BY terminal_at DESC NULLS FIRST LIMIT 20000);

-- Outbox for what a ghost does outside a job. It holds no content: texts are made when sent.
CREATE TABLE bridge_room_notices (
    seq         bigint      GENERATED ALWAYS AS IDENTITY,
    notice_id   text        PRIMARY KEY,  -- also the Matrix transaction id
    kind        text        NOT NULL,
    room_id     text        NOT NULL,
    ghost       text        NOT NULL,
    sender      text        NOT NULL DEFAULT '',
    reply_to    text,
    thread_root text,
    event_id    text,
    created_at  timestamptz NOT NULL DEFAULT statement_timestamp(),
    done_at     timestamptz
);
CREATE INDEX bridge_room_notices_open ON bridge_room_notices (seq) WHERE done_at IS NULL;
