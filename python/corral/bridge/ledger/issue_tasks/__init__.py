"""The rows of issue tasks."""
