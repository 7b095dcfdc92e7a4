-- Asking the forge for issue tasks' pull requests. See corral/bridge/issues/pull_search.py.

-- name: mark_due
-- Mark the ended tasks of agent $1 that may have a pull request of which the ledger knows nothing:
-- those with one of the reasons $2, and those from before a restore, or up to $3 seconds after it.
UPDATE bridge_issues SET pull_check = 'due'
 WHERE ghost = $1 AND NOT summarised AND state = 'ended' AND pull_number IS NULL AND pull_check IS NULL
   AND (reason = ANY ($2::text[])
        OR accepted_at < (SELECT restored_at FROM bridge_storage) + make_interval(secs => $3));

-- name: list_due
SELECT * FROM bridge_issues WHERE NOT summarised AND pull_check = 'due' ORDER BY seq;

-- name: record
-- A pull request that an event has named meanwhile stays.
UPDATE bridge_issues
   SET pull_check = $2, pull_number = coalesce(pull_number, $3),
       pull_url = CASE WHEN pull_number IS NULL OR pull_number = $3 THEN $4 ELSE pull_url END
 WHERE task_id = $1 AND pull_check = 'due';
