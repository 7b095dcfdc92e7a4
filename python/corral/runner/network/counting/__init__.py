"""The proxy's count of model calls, in tokens. `runner.spending` prices it."""
