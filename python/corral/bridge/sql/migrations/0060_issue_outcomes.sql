-- oldest: 1
-- What the agent has said about an issue task in its last turn.
ALTER TABLE bridge_issues
    ADD COLUMN outcome      text,
    ADD COLUMN outcome_line text NOT NULL DEFAULT '',
    ADD COLUMN reply_start  text NOT NULL DEFAULT '';
