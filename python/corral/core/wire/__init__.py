"""The vocabulary of the messages that pass between services. No I/O."""
