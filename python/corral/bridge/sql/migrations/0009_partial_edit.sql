-- oldest: 1
-- The transaction id of a partial edit that was possibly sent and is not confirmed.
ALTER TABLE bridge_delegations ADD COLUMN partial_txn_id text;
