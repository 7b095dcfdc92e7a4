"""Subcommands of `cowboy` and their output."""
