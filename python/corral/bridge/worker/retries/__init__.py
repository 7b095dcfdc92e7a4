"""The worker's retries."""
