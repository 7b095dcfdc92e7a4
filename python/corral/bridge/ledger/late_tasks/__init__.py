"""The admission of late tasks."""
