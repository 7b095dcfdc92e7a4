"""The following of a running task."""
