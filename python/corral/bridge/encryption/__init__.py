"""End-to-end encrypted rooms. Start at `service`; docs/explanation/encryption.md has the design."""
