"""The worker's budget checks."""
