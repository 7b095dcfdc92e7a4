-- oldest: 1
-- Requests that are edited or merged while they wait.
ALTER TABLE bridge_delegations
    ADD COLUMN edited_ms   bigint,  -- timestamp of the edit that the prompt comes from
    ADD COLUMN mergeable   boolean NOT NULL DEFAULT false,
    ADD COLUMN merged_into text;    -- the job whose turn has this message
CREATE INDEX bridge_delegations_merged ON bridge_delegations (merged_into)
    WHERE merged_into IS NOT NULL;
CREATE INDEX bridge_controls_answers ON bridge_delegation_controls (source_event)
    WHERE kind = 'continuation';
