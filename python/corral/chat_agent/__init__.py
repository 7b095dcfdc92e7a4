"""The built-in chat agent. It needs only the standard library."""
