"""A pull request's status."""
