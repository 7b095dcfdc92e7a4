-- oldest: 1
-- Of a failed run: whether it certainly did not start. NULL if an older release stored its notice.
ALTER TABLE bridge_delegations ADD COLUMN nothing_ran boolean;
-- Likewise: the Unix time at which its usage limit ends, or 0.
ALTER TABLE bridge_delegations ADD COLUMN resets_at_ms bigint;
