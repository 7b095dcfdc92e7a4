"""Whole turns of a runner in the test process, with real agent processes."""
