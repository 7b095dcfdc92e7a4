-- Daily usage, and the windows that limit repeated notices.

-- name: read_usage
-- The usage since $1. A task's billed cost is its total, less what it had reached before.
WITH counted AS (
    SELECT * FROM bridge_counted_costs WHERE starts_at >= $1
), billed AS (
    SELECT ghost, max(billed_cost) - coalesce((
               SELECT max(billed_cost) FROM bridge_counted_costs AS earlier
                WHERE (earlier.ghost, earlier.task) = (c.ghost, c.task) AND earlier.starts_at < $1
           ), 0) AS billed_cost
      FROM counted AS c GROUP BY ghost, task
)
SELECT ghost, payer, unprompted, sum(runs)::bigint AS runs, sum(run_time_s) AS run_time_s,
       sum(cost) AS cost, sum(billed_cost) AS billed_cost, bool_or(is_guess) AS is_guess
  FROM (SELECT ghost, payer, unprompted, runs, run_time_s, cost, 0::float8 AS billed_cost, false AS is_guess
          FROM bridge_usage_since($1)
        UNION ALL
        SELECT ghost, payer, unprompted, 0, 0, 0, 0, true FROM counted WHERE is_guess
        UNION ALL
        SELECT ghost, '', false, 0, 0, 0, billed_cost, false FROM billed WHERE billed_cost > 0
       ) AS used
 GROUP BY ghost, payer, unprompted;

-- name: limit_notices
-- Of the newly denied jobs $1, only the first of each subject $2 keeps its notice, and only if no
-- window is open. It opens one for $3. A window that ends too late is from before a clock change.
WITH given AS (
    SELECT * FROM unnest($1::text[], $2::bytea[], $3::interval[])
        WITH ORDINALITY AS g (job_id, subject, duration, ord)
), opened AS (
    INSERT INTO bridge_notice_windows AS w
    SELECT DISTINCT ON (subject) subject, job_id, statement_timestamp() + duration
      FROM given ORDER BY subject, ord
    ON CONFLICT (subject) DO UPDATE SET job_id = excluded.job_id, ends_at = excluded.ends_at
     WHERE w.ends_at NOT BETWEEN statement_timestamp() AND excluded.ends_at + interval '1 minute'
    RETURNING job_id
)
UPDATE bridge_delegations SET notice_pending = NULL, error_code = 'already_notified'
 WHERE job_id = ANY ($1::text[]) AND job_id NOT IN (SELECT job_id FROM opened);

-- name: purge
WITH windows AS (DELETE FROM bridge_notice_windows WHERE ends_at < statement_timestamp())
DELETE FROM bridge_usage WHERE starts_at < statement_timestamp() - interval '35 days';
