"""Inbound Matrix traffic: transactions, mentions and invites."""
