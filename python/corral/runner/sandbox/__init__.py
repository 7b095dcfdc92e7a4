"""Confine an agent's processes with bubblewrap."""
