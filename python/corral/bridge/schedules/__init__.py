"""Schedules: room commands, agents' requests and declared settings that become ledger jobs."""
