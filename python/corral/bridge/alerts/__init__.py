"""Tell the operator when a fault begins and when it ends."""
