"""The reading of other people's text."""
