-- oldest: 1
-- How a job has ended, in the terms of a task's `reason`. NULL if it is no person's reply.
CREATE FUNCTION bridge_reply_reason(d bridge_delegations) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN d.origin <> 'message' THEN NULL
                WHEN d.reason <> 'answered' AND d.canceled_by IS NOT NULL THEN 'stopped'
                WHEN d.failure_kind IN ('task_cap', 'budget') THEN d.failure_kind
                ELSE d.reason END
$$;

CREATE OR REPLACE FUNCTION bridge_record_pusher(agent text, first_job text) RETURNS void LANGUAGE sql AS $$
    UPDATE bridge_issues AS i SET reply_reason = last.reason
      FROM (SELECT d.issue, bridge_reply_reason(d) AS reason
              FROM bridge_delegations AS first JOIN bridge_delegations AS d USING (issue)
             WHERE first.job_id = $2 AND bridge_first_job(d) = $2 AND d.origin <> 'late'
             ORDER BY d.seq DESC LIMIT 1) AS last
     WHERE i.task_id = last.issue AND i.reply_reason IS DISTINCT FROM last.reason
       AND EXISTS (SELECT FROM bridge_pulls AS p WHERE (p.ghost, p.task, p.number) = ($1, $2, i.pull_number))
$$;

CREATE OR REPLACE FUNCTION bridge_record_reply() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM bridge_record_pusher(NEW.ghost, bridge_first_job(NEW));
    -- Without a pull request, the last reply counts. An outcome that outlasts a failure still holds.
    UPDATE bridge_issues SET reply_reason = bridge_reply_reason(NEW)
     WHERE task_id = NEW.issue AND state = 'ended' AND starts > 0 AND obstacle IS NULL
       AND pull_number IS NULL AND coalesce(pull_check, 'none') = 'none'
       AND NOT NEW.is_command AND (outcome IS NULL OR NEW.reason = 'answered');
    RETURN NULL;
END $$;
