-- oldest: 4
-- The task's newest inbox entry, so that it can be published again if Redis loses it.
-- `published_id` is the entry id with both numbers padded to 20 digits, which makes it sortable.
ALTER TABLE tasks ADD COLUMN published_id TEXT NOT NULL DEFAULT '';
ALTER TABLE tasks ADD COLUMN published_kind TEXT NOT NULL DEFAULT 'message';
ALTER TABLE tasks ADD COLUMN published_bytes INTEGER NOT NULL DEFAULT 0;
