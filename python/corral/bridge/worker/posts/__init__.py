"""A job's posts."""
