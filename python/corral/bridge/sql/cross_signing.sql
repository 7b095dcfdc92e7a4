-- The cross-signing of accounts. Consent covers one master key of one account.

-- name: read
SELECT *, coalesce(held_until > statement_timestamp(), false) AS is_held,
       EXISTS (SELECT FROM bridge_account_claims
                WHERE user_id = $1 AND refusal IS NOT NULL) AS is_displaced
  FROM bridge_cross_signing WHERE user_id = $1;

-- name: add
INSERT INTO bridge_cross_signing (user_id) VALUES ($1) ON CONFLICT DO NOTHING;

-- name: prepare
-- Before a start. $2 whether the flag was given; $3 how long to wait for an answer, or NULL.
UPDATE bridge_cross_signing
   SET is_requested = $2,
       held_until = CASE WHEN has_consent THEN held_until
                         ELSE statement_timestamp() + $3::interval END
 WHERE user_id = $1;

-- name: observe
-- $2 the foreign master key, or NULL; $3 the setting; $4 how long to wait for an approval.
-- Turning the setting on gives consent once, and turning it off withdraws it.
UPDATE bridge_cross_signing
   SET has_consent = $2::text IS NOT NULL AND CASE
           WHEN is_requested THEN true
           WHEN has_setting <> $3 THEN $3
           ELSE has_consent AND foreign_key = $2 END,
       held_until = CASE
           WHEN is_requested OR ($3 AND NOT has_setting) THEN statement_timestamp() + $4::interval
           WHEN has_consent AND (has_setting <> $3 OR foreign_key <> $2) THEN NULL
           ELSE held_until END,
       foreign_key = $2, has_setting = $3, is_requested = false
 WHERE user_id = $1
RETURNING *;

-- name: save_state
-- An answer that arrived in the meantime makes 'kept' outdated.
UPDATE bridge_cross_signing
   SET state = $2, approval_url = $3, has_consent = has_consent AND $2 <> 'signed',
       held_until = CASE WHEN $2 IN ('kept', 'needs_approval') THEN held_until END
 WHERE user_id = $1 AND NOT ($2 = 'kept' AND has_consent);

-- name: consent
-- $2 the key that the question was about; $3 how long to wait for an approval.
UPDATE bridge_cross_signing
   SET has_consent = true, state = NULL, held_until = statement_timestamp() + $3::interval
 WHERE user_id = $1 AND foreign_key = $2;

-- name: end_question
UPDATE bridge_cross_signing SET held_until = NULL WHERE user_id = ANY ($1) AND NOT has_consent;
