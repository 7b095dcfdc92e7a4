"""Pushes and pull requests with a token that the agent never holds."""
