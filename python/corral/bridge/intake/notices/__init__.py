"""The delivery of room notices."""
