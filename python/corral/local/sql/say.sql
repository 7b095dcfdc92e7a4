-- What `corral say` reads in the bridge's ledger about the event $2 that it sent to the agent $1.

-- name: fate
-- `reason` is that of the event's own job, and `answered` the request whose question it answered.
SELECT
    EXISTS (
        SELECT FROM (SELECT event_ids FROM bridge_appservice_transactions ORDER BY id DESC LIMIT 100) t
        WHERE $2 = ANY (t.event_ids)
    ) AS admitted,
    EXISTS (SELECT FROM bridge_room_notices WHERE reply_to = $2) AS has_notice,
    job.job_id IS NOT NULL AS has_job,
    job.reason,
    job.terminal_at IS NOT NULL AND job.notice_pending IS NULL
        AND job.primary_event_id IS NULL AND job.notice_event_id IS NULL AS ended_silently,
    (
        SELECT ARRAY[asking.event_id, asking.primary_event_id]
        FROM bridge_delegation_controls control JOIN bridge_delegations asking USING (job_id)
        WHERE control.source_event = $2 AND control.kind = 'continuation' LIMIT 1
    ) AS answered
FROM (SELECT) one LEFT JOIN bridge_delegations job ON job.event_id = $2 AND job.ghost = $1
ORDER BY job.seq LIMIT 1;

-- name: outcome
-- The job is the event's own, or else that of the request $3, whose question it answered.
-- `notice_kind` is set if the post $4 is a room notice.
SELECT (SELECT kind FROM bridge_room_notices WHERE notice_id = $4) AS notice_kind,
       job.job_id IS NOT NULL AS has_job, job.reason
FROM (SELECT) one LEFT JOIN bridge_delegations job ON job.event_id IN ($2, $3) AND job.ghost = $1
ORDER BY job.event_id <> $2, job.seq LIMIT 1;
