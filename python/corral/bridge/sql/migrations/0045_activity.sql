-- oldest: 1
ALTER TABLE bridge_delegations ADD COLUMN active_at timestamptz;
