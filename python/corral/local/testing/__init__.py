"""Agents that exist only for tests. Their messages are scripts."""
