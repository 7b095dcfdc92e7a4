-- oldest: 4
-- What the task's notice or progress says, as JSON. It is content, and is cleared with the text.
ALTER TABLE tasks ADD COLUMN facts TEXT NOT NULL DEFAULT '';
