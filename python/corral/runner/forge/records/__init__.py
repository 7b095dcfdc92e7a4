"""The proxy's records."""
