"""`a2a-bridge doctor`: collect facts, then check them."""
