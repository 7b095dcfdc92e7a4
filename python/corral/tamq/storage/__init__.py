"""The SQLite queue of messages and endpoints."""
