"""The four stages of intake."""
