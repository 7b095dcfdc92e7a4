-- Values that few turns have. A separate table, so that a state change never rewrites megabytes.
--   attachments, approval   from the inbox entry; deleted when the turn ends
--   corral_*                extra fields of the reply; deleted when the turn ends
--   stdout, stderr          output tails of a failed run; purged with the turn
CREATE TABLE turn_extras (
  turn  INTEGER NOT NULL REFERENCES turns (id) ON DELETE CASCADE,
  name  TEXT    NOT NULL,
  value BLOB    NOT NULL,
  PRIMARY KEY (turn, name)
) STRICT;
