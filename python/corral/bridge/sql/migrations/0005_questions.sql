-- oldest: 1
ALTER TABLE bridge_delegations
    -- Message id and timestamp of the task status that asked the latest question.
    ADD COLUMN question_id        text,
    ADD COLUMN question_time      text,
    -- The latest question (input generation) that the task is known to have left behind.
    ADD COLUMN resumed_generation integer NOT NULL DEFAULT 0,
    ADD COLUMN poll_failures      integer NOT NULL DEFAULT 0;  -- consecutive

-- An answer that does not reach the agent becomes a denied job, so its sender gets a notice.
-- As a trigger, this covers every statement that ends a control.
CREATE FUNCTION bridge_undelivered_answer() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO bridge_delegations
           (job_id, event_id, room_id, ghost, sender, thread_root, a2a_message_id,
            state, reason, notice_pending, terminal_at)
    SELECT NEW.control_id, NEW.source_event, room_id, ghost, NEW.sender,
           coalesce(thread_root, primary_event_id), coalesce(NEW.message_id, NEW.control_id),
           'denied', 'answer_not_delivered', 'answer_not_delivered', statement_timestamp()
      FROM bridge_delegations WHERE job_id = NEW.job_id
    ON CONFLICT DO NOTHING;
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_undelivered_answer AFTER UPDATE ON bridge_delegation_controls
    FOR EACH ROW
    WHEN (NEW.kind = 'continuation' AND OLD.terminal_at IS NULL AND NEW.state IN ('denied', 'dead'))
    EXECUTE FUNCTION bridge_undelivered_answer();
