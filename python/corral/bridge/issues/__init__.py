"""Issue tasks."""
