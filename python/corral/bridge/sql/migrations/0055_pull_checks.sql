-- oldest: 1
-- What the forge has said about the pull request of an issue task that has ended without naming one.
ALTER TABLE bridge_issues ADD COLUMN pull_check text;
