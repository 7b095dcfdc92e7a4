"""Schedule queued messages and deliver them to terminals."""
