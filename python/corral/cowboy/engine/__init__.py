"""The turn state machine and its SQLite ledger."""
