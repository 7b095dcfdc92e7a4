"""The built-in chat agent. It starts with only the standard library."""
