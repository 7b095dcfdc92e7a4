-- oldest: 1
ALTER TABLE bridge_issues ADD COLUMN reply_reason text;

-- Store how the request has ended that last pushed a pull request, if it belongs to an issue task.
-- The news of its push and its end come in either order.
CREATE FUNCTION bridge_record_pusher(agent text, first_job text) RETURNS void LANGUAGE sql AS $$
    UPDATE bridge_issues AS i SET reply_reason = last.reason
      FROM (SELECT d.issue, CASE WHEN d.origin <> 'message' THEN NULL
                                 WHEN d.reason <> 'answered' AND d.canceled_by IS NOT NULL THEN 'stopped'
                                 WHEN d.failure_kind IN ('task_cap', 'budget') THEN d.failure_kind
                                 ELSE d.reason END AS reason
              FROM bridge_delegations AS first JOIN bridge_delegations AS d USING (issue)
             WHERE first.job_id = $2 AND bridge_first_job(d) = $2 AND d.origin <> 'late'
             ORDER BY d.seq DESC LIMIT 1) AS last
     WHERE i.task_id = last.issue AND i.reply_reason IS DISTINCT FROM last.reason
       AND EXISTS (SELECT FROM bridge_pulls AS p WHERE (p.ghost, p.task, p.number) = ($1, $2, i.pull_number))
$$;

CREATE FUNCTION bridge_record_push() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM bridge_record_pusher(NEW.ghost, NEW.task);
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_record_push AFTER INSERT OR UPDATE OF task ON bridge_pulls
    FOR EACH ROW EXECUTE FUNCTION bridge_record_push();

CREATE FUNCTION bridge_record_reply() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM bridge_record_pusher(NEW.ghost, bridge_first_job(NEW));
    RETURN NULL;
END $$;
CREATE TRIGGER bridge_record_reply AFTER UPDATE OF terminal_at ON bridge_delegations
    FOR EACH ROW WHEN (NEW.issue IS NOT NULL AND NEW.origin = 'message' AND NEW.terminal_at IS NOT NULL)
    EXECUTE FUNCTION bridge_record_reply();
