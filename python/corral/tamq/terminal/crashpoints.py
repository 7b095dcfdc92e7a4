"""Crash points of a terminal's writer: the daemon for tmux, or `tamq run` for a pty."""

from corral.core.crashpoints import register

TYPING = register("tamq.terminal.typing", "the terminal is ready; nothing has been written yet")
PASTED = register("tamq.terminal.pasted", "the text was written, Enter was not")
SUBMITTED = register("tamq.terminal.submitted", "Enter was written, but not verified")
