"""The appservice: its HTTP server and its registration."""
