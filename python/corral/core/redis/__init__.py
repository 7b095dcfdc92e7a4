"""Connections to Redis, their settings, and its files."""
