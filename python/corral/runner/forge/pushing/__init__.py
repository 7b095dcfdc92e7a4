"""The proxy for git."""
