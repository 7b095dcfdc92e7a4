"""Webhooks: an HTTP POST becomes a job whose reply goes to a room."""
