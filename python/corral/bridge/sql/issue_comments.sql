-- Issues' comments on the forge. See corral/bridge/ledger/issue_tasks/comments.py.
-- An order is named by its repository $1, its issue $2 and its version $3.

-- name: list_watched
-- Most changes happen while a task or a reply to it is open, or just afterwards. With $1, list all.
SELECT c.*, c.due_at <= statement_timestamp() AS is_due, t.is_active OR c.published IS NULL AS is_watched
  FROM bridge_issue_comments AS c,
       LATERAL (SELECT bool_or(coalesce(i.ended_at > statement_timestamp() - interval '2 minutes', true)
                               OR EXISTS (SELECT FROM bridge_delegations AS d
                                           WHERE d.issue = i.task_id AND d.terminal_at IS NULL)) AS is_active
                  FROM bridge_issues AS i WHERE i.task_id = ANY (c.task_ids)) AS t
 WHERE NOT c.is_deleted AND t.is_active IS NOT NULL AND ($1 OR t.is_active OR c.published IS NULL);

-- name: read_tasks
SELECT * FROM bridge_issues WHERE task_id = ANY ($1::text[]);

-- name: begin_order
-- The version is a time, so that it also grows after a restore.
UPDATE bridge_issue_comments
   SET published = NULL, tries = tries + 1,
       version = greatest(version + 1, extract(epoch FROM statement_timestamp())::bigint)
 WHERE repository = $1 AND number = $2
RETURNING version, tries;

-- name: skip_order
UPDATE bridge_issue_comments SET published = $4, is_refused = false
 WHERE (repository, number, version) = ($1, $2, $3);

-- name: record_written
UPDATE bridge_issue_comments SET published = $4, comment_id = $5, author = $6, tries = 0, is_refused = false
 WHERE (repository, number, version) = ($1, $2, $3);

-- name: record_deleted
UPDATE bridge_issue_comments SET is_deleted = true, comment_id = '', author = '', tries = 0, is_refused = false
 WHERE (repository, number, version) = ($1, $2, $3)
RETURNING true;

-- name: record_failure
UPDATE bridge_issue_comments SET is_refused = is_refused OR $4, due_at = statement_timestamp() + $5::interval
 WHERE (repository, number, version) = ($1, $2, $3)
RETURNING true;

-- name: has_refusal
-- A comment whose tasks are purged is never tried again, so it must not hide a later refusal.
SELECT EXISTS (SELECT FROM bridge_issue_comments AS c JOIN bridge_issues AS i ON i.task_id = ANY (c.task_ids)
                WHERE c.ghost = $1 AND c.project = $2 AND c.is_refused);

-- name: retry_refused
UPDATE bridge_issue_comments SET due_at = statement_timestamp() WHERE ghost = $1 AND project = $2 AND is_refused;
