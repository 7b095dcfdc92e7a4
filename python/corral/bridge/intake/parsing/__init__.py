"""The parsing of events."""
