"""The worker's part in late tasks."""
