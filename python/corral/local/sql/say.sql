-- What `corral say` reads in the bridge's ledger about the event that it sent.

-- name: fate
-- `reason` is that of the event's own job, and `answered` the request whose question it answered.
SELECT
    EXISTS (
        SELECT FROM (SELECT event_ids FROM bridge_appservice_transactions ORDER BY id DESC LIMIT 100) t
        WHERE $1 = ANY (t.event_ids)
    ) AS admitted,
    EXISTS (SELECT FROM bridge_room_notices WHERE reply_to = $1) AS has_notice,
    job.job_id IS NOT NULL AS has_job,
    job.reason,
    job.terminal_at IS NOT NULL AND job.notice_pending IS NULL
        AND job.primary_event_id IS NULL AND job.notice_event_id IS NULL AS ended_silently,
    (
        SELECT ARRAY[asking.event_id, asking.primary_event_id]
        FROM bridge_delegation_controls control JOIN bridge_delegations asking USING (job_id)
        WHERE control.source_event = $1 AND control.kind = 'continuation' LIMIT 1
    ) AS answered
FROM (SELECT) one LEFT JOIN bridge_delegations job ON job.event_id = $1 AND job.ghost = $2
ORDER BY job.seq LIMIT 1;

-- name: reason
SELECT reason FROM bridge_delegations WHERE event_id = $1 AND ghost = $2 ORDER BY seq LIMIT 1;
