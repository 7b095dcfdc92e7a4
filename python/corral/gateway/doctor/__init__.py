"""`corral-gateway doctor`: collect facts, then check them."""
