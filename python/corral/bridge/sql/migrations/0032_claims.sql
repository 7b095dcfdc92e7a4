-- oldest: 1
-- Where the ledger is stored. Restoring a dump changes it; a restart or a failover does not.
CREATE FUNCTION bridge_storage_id() RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    cluster_id bigint;
BEGIN
    IF has_function_privilege('pg_control_system()', 'EXECUTE') THEN
        SELECT system_identifier INTO cluster_id FROM pg_control_system();
    END IF;
    RETURN (SELECT concat_ws('/', cluster_id, oid, 'bridge_delegations'::regclass::oid)
              FROM pg_database WHERE datname = current_database());
END $$;

CREATE TABLE bridge_storage (
    only_row    boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    storage_id  text NOT NULL,
    restored_at timestamptz  -- the ledger cannot prove that earlier work did not run
);

-- This deployment's claim on each ordinary account. The account's data has the claim that holds.
CREATE TABLE bridge_account_claims (
    user_id         text PRIMARY KEY,
    deployment      text NOT NULL,
    generation      bigint NOT NULL DEFAULT 0,  -- grows with each take-over and restore
    generation_id   text NOT NULL DEFAULT '',
    start           bigint NOT NULL DEFAULT 0,  -- grows with each start of a process
    start_id        text NOT NULL DEFAULT '',
    storage_id      text,  -- at the last claim or refusal
    refusal         text,  -- why this ledger must not use the account
    take_over_until timestamptz
);

-- An answer that was possibly sent when its job ended must not be reported as not applied.
DROP TRIGGER bridge_undelivered_answer ON bridge_delegation_controls;
CREATE TRIGGER bridge_undelivered_answer AFTER UPDATE ON bridge_delegation_controls
    FOR EACH ROW
    WHEN (NEW.kind = 'continuation' AND OLD.terminal_at IS NULL AND NEW.state IN ('denied', 'dead')
          AND (OLD.state <> 'prepared' OR NEW.error_code IS DISTINCT FROM 'job_ended'))
    EXECUTE FUNCTION bridge_undelivered_answer();
