-- oldest: 1
-- Every admission checks whether a sender has an open question.
CREATE INDEX bridge_delegations_asking ON bridge_delegations (sender) WHERE state = 'awaiting_input';
