"""A project's forge and token."""
