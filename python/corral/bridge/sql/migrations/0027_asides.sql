-- oldest: 1
-- An aside is a message that was written during its sender's approval, and is no answer.
ALTER TABLE bridge_delegations
    ADD COLUMN aside_to         text,     -- the job that asked
    ADD COLUMN aside_generation integer;  -- its question
-- Of an answer. NULL: it is neither a yes nor a no, so the agent asks again.
ALTER TABLE bridge_delegation_controls ADD COLUMN approves boolean;
CREATE INDEX bridge_delegations_approvals ON bridge_delegations (sender) WHERE asks_approval;
