"""The admission of Matrix transactions."""
