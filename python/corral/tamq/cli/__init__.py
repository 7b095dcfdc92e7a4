"""Subcommands of `tamq`."""
