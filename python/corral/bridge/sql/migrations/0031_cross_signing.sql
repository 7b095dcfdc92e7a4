-- oldest: 1
-- Whether an account's device is cross-signed, and the consent to replace another client's keys.
CREATE TABLE bridge_cross_signing (
    user_id       text PRIMARY KEY,
    state         text,  -- a SigningState; NULL until the bridge has looked, or tried again
    foreign_key   text,  -- the master key on the homeserver, if another client made it
    is_requested  boolean NOT NULL DEFAULT false,  -- consent for the key that the bridge sees next
    has_consent   boolean NOT NULL DEFAULT false,  -- for foreign_key only
    has_setting   boolean NOT NULL DEFAULT false,  -- replace_cross_signing, as last seen
    approval_url  text,
    held_until    timestamptz  -- invitations wait for an answer or an approval
);

ALTER TABLE bridge_accounts ADD COLUMN problem_reason text;  -- in the homeserver's words
