-- oldest: 1
ALTER TABLE bridge_schedules
    ADD COLUMN address   text,  -- the room as it is declared
    ADD COLUMN paused_by text;  -- who asked for the latest pause

-- Until then, the next redelivery runs: its job was over budget, or the operator has allowed it.
ALTER TABLE bridge_webhook_deliveries ADD COLUMN rerun_until timestamptz;
UPDATE bridge_webhook_deliveries SET rerun_until = received_at + interval '30 days'
 WHERE job_id IN (SELECT job_id FROM bridge_delegations
                   WHERE origin = 'webhook' AND reason LIKE '%budget_exhausted');
