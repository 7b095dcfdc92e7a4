"""Turn an agent's output into a result that is safe to show."""
