"""Processes, sockets and memory on Linux."""
