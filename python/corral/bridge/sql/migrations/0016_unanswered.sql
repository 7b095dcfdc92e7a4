-- oldest: 1
-- `corral messages --attention` finds recent failures without reading the answered jobs.
CREATE INDEX bridge_delegations_unanswered ON bridge_delegations (created_at)
    WHERE reason NOT IN ('answered', 'nothing_to_report');
