-- oldest: 1
ALTER TABLE bridge_delegations ADD COLUMN failure_kind text;
