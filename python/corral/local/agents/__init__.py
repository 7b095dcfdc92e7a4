"""Small agents for the demo and the tests."""
