-- Runs on the copy of Synapse's SQLite database.
DELETE FROM e2e_one_time_keys_json;
