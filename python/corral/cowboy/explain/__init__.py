"""`cowboy explain` and `cowboy resubmit`: investigate one message."""
