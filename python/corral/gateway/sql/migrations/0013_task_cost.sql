-- oldest: 4
-- The greatest total that its turns have reported, as JSON: see corral.core.wire.costs.
ALTER TABLE tasks ADD COLUMN task_cost TEXT NOT NULL DEFAULT '';
