"""The recognition of commands."""
