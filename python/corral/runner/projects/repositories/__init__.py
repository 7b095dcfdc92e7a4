"""The running of git."""
