"""Outbound Matrix: the ghosts' client, room state and message content."""
