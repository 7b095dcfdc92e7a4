"""The built-in chat agent (`chat*.py`), and small agents for the demo and the tests."""
