"""Start an agent's processes, contain them, and verify that they have exited."""
