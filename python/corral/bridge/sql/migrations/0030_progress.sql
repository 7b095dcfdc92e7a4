-- oldest: 1
ALTER TABLE bridge_delegations
    ADD COLUMN progress_event_id text,  -- a direct chat's progress message; empty: possibly sent
    ADD COLUMN step              text;  -- content, kept only while the agent works

-- A trigger, so that an older bridge clears it too.
CREATE FUNCTION bridge_clear_step() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.step := NULL;
    RETURN NEW;
END
$$;
CREATE TRIGGER bridge_clear_step BEFORE UPDATE ON bridge_delegations FOR EACH ROW
    WHEN (NEW.step IS NOT NULL AND NEW.state <> 'awaiting_task')
    EXECUTE FUNCTION bridge_clear_step();

CREATE FUNCTION bridge_link_progress() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM bridge_link(NEW, ARRAY[NEW.progress_event_id]);
    RETURN NULL;
END
$$;
CREATE TRIGGER bridge_link_progress AFTER UPDATE OF progress_event_id ON bridge_delegations
    FOR EACH ROW WHEN (NEW.progress_event_id <> '') EXECUTE FUNCTION bridge_link_progress();
