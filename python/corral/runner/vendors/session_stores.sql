-- The agents' own databases. See session_stores.py and session_paths.py in vendors/.

-- name: begin
BEGIN IMMEDIATE;

-- name: definitions
SELECT type, name, sql FROM sqlite_master WHERE name NOT LIKE 'sqlite%' ORDER BY rowid;

-- name: columns
SELECT name FROM pragma_table_info(?);

-- name: project
SELECT project_id FROM {table} WHERE id = ?;

-- name: own_blobs
hash IN (SELECT hash FROM blob_ref WHERE session_id = :id);

-- name: own_instructions
EXISTS (
  SELECT 1 FROM instruction_state
  WHERE session_id = :id AND instr(initial_values || current_values, instruction_blob.hash)
);

-- name: read_rows
SELECT {columns} FROM {table} WHERE {condition};

-- name: write_row
INSERT OR IGNORE INTO {table} ({columns}) VALUES ({values});

-- name: move
UPDATE {table} SET directory = ? WHERE id = ?;

-- name: replace_prefix
UPDATE {table} SET {column} = :new || substr({column}, length(:old) + 1)
WHERE substr({column}, 1, length(:old)) = :old;
