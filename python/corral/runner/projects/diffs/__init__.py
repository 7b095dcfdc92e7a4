"""The parts of `!diff`."""
