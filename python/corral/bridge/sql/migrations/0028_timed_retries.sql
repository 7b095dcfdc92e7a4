-- oldest: 1
ALTER TABLE bridge_schedules ADD COLUMN retry_job text;  -- the job that `!retry at` repeats

-- An earlier job of the same request may have reached the agent.
ALTER TABLE bridge_delegations ADD COLUMN repeats_work boolean NOT NULL DEFAULT false;
CREATE INDEX bridge_delegations_retries ON bridge_delegations (retry_of) WHERE retry_of IS NOT NULL;
