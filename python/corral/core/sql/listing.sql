-- A query is a service's `requests`, then `matching`, then one of the other statements.

-- name: matching
, dismissed AS (
  SELECT value FROM json_each(:dismissed)
), flagged AS (
  SELECT *, (state IN ('stuck', 'held')
             OR state IN ('failed', 'unknown') AND at_ms >= :failed_since_ms)
            AND id || ' ' || state NOT IN dismissed
            AND (task_id IS NULL OR CAST(task_id AS TEXT) NOT IN dismissed
                                AND task_id || ' ' || state NOT IN dismissed) AS attention
  FROM requests
), matching AS (
  SELECT * FROM flagged
  WHERE position >= :first AND position < :before AND at_ms BETWEEN :since_ms AND :until_ms
    AND (attention OR NOT :attention)
    AND (:state IS NULL OR state = :state)
    AND (:origin IS NULL OR origin = :origin)
    AND (:agent IS NULL OR lower(agent) IN (lower(:agent), lower(ltrim(:agent, '@'))))
    AND (:sender IS NULL OR CAST(sender AS TEXT) = :sender)
    AND (:room IS NULL OR CAST(room AS TEXT) = :room)
    -- Only the bridge knows issues and pull requests.
    AND (:search IS NULL OR :search IN (id, CAST(task_id AS TEXT))
         OR :number IS NULL AND instr(
           lower(printf('%s	%s	%s	%s	%s	%s', agent, sender, room, origin, state, reason)),
           lower(:search)))
)

-- name: page
SELECT * FROM matching ORDER BY position DESC LIMIT :limit;

-- name: total
SELECT count(*) AS total FROM matching;

-- name: buckets
SELECT at_ms / :bucket_ms * :bucket_ms AS start_ms, state, count(*) AS requests,
       coalesce(sum(max(ended_ms - at_ms, 0)), 0) AS sum_ms,
       coalesce(max(ended_ms - at_ms), 0) AS max_ms
FROM matching GROUP BY 1, 2;
