"""The demo's result, in the terminal and as HTML."""
