"""Subcommands of `a2a-bridge`."""
