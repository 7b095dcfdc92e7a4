"""Carry a session between the owner's terminal and a chat."""
