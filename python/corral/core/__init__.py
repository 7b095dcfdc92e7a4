"""Shared building blocks. No module here imports a service."""
