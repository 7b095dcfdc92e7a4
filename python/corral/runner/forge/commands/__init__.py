"""`cowboy pr` and `cowboy issue`."""
