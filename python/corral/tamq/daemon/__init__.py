"""The TAMQ server process and its request handlers."""
