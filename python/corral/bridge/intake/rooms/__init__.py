"""The reading of rooms."""
