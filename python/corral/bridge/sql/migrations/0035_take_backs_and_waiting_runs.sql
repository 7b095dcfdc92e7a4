-- oldest: 1
ALTER TABLE bridge_account_claims ADD COLUMN taken_back_at timestamptz;  -- from another deployment

-- What a schedule's owner has been told about its waiting runs.
ALTER TABLE bridge_schedules
    ADD COLUMN reported_instants bigint NOT NULL DEFAULT 0,  -- runs + skips at the latest notice
    ADD COLUMN offline_job text;  -- the run with which its agent's current outage was reported
