-- oldest: 1
-- Webhooks are configured in the settings. These tables hold no payload: that is a job's prompt.
CREATE TABLE bridge_webhooks (
    name       text PRIMARY KEY,
    ghost      text,
    address    text,  -- the room as configured
    room_id    text,  -- what that resolved to, so that a homeserver outage refuses no delivery
    refusal    text,  -- why the latest refused request was refused
    refused_at timestamptz
);

CREATE TABLE bridge_webhook_deliveries (
    delivery_id       text        NOT NULL,
    hook              text        NOT NULL,
    event             text        NOT NULL,
    job_id            text,   -- NULL: skipped by the event filter
    fingerprint       bytea,  -- of the body, if the id is missing or not signed
    deduplicate_until timestamptz NOT NULL,
    received_at       timestamptz NOT NULL DEFAULT statement_timestamp(),
    PRIMARY KEY (delivery_id, hook)
);
CREATE INDEX bridge_webhook_bodies ON bridge_webhook_deliveries (fingerprint)
    WHERE fingerprint IS NOT NULL;
CREATE INDEX bridge_webhook_deliveries_by_age ON bridge_webhook_deliveries (hook, received_at);
