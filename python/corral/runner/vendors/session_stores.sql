-- The agents' own databases. See session_stores.py and session_paths.py in vendors/.

-- name: begin
BEGIN IMMEDIATE;

-- name: definitions
SELECT type, name, sql FROM sqlite_master WHERE name NOT LIKE 'sqlite%' ORDER BY rowid;

-- name: columns
SELECT name FROM pragma_table_info(?);

-- name: project
SELECT project_id FROM session WHERE id = ?;

-- name: read_rows
SELECT {columns} FROM {table} WHERE {condition};

-- name: write_row
INSERT OR IGNORE INTO {table} ({columns}) VALUES ({values});

-- name: move
UPDATE session SET directory = ? WHERE id = ?;

-- name: replace_prefix
UPDATE {table} SET {column} = :new || substr({column}, length(:old) + 1)
WHERE substr({column}, 1, length(:old)) = :old;
