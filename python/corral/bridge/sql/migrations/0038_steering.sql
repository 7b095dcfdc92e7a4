-- oldest: 1
-- Messages that are handed to a running turn. sql/steering.sql describes the states.
ALTER TABLE bridge_delegations
    ADD COLUMN steerable        boolean NOT NULL DEFAULT false,  -- its agent may accept them
    ADD COLUMN steers           text,  -- the running job
    ADD COLUMN steering         text,
    ADD COLUMN steering_task_id text;
CREATE INDEX bridge_delegations_steering ON bridge_delegations (steers) WHERE steers IS NOT NULL;
