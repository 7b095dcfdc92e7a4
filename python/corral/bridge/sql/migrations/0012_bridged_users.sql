-- oldest: 1
-- A ledger that existed before this transaction keeps admitting people on bridged networks.
ALTER TABLE bridge_access ADD COLUMN admits_bridged boolean NOT NULL DEFAULT true;
UPDATE bridge_access
   SET admits_bridged = EXISTS (SELECT FROM bridge_migrations
                                 WHERE applied_at < transaction_timestamp());
