-- oldest: 1
-- Jobs that no Matrix event started. Their `event_id` holds their identity, which never begins
-- with "$", and their `sender` holds their owner, or is empty.
ALTER TABLE bridge_delegations
    ADD COLUMN origin      text NOT NULL DEFAULT 'message',
    ADD COLUMN origin_name text,  -- of the schedule or webhook
    ADD COLUMN quiet       boolean NOT NULL DEFAULT false;  -- it may end without posting
CREATE INDEX bridge_delegations_by_origin ON bridge_delegations (origin, origin_name, seq)
    WHERE origin <> 'message';
