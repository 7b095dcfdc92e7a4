"""The reports of pushes and pull requests."""
