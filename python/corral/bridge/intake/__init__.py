"""Inbound Matrix events, from an appservice or an account: mentions, commands and invites."""
