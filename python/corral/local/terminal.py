"""Ask the user a question, if the command can."""

import os
import sys
import termios
from typing import Final

_ANSWERS: Final = {"y": True, "yes": True, "n": False, "no": False, "": False}


def has_terminal() -> bool:
    """A background job has none: reading would stop it."""
    if not all(stream and stream.isatty() for stream in (sys.stdin, sys.stderr)):
        return False
    try:
        return os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    except OSError:  # no job control
        return True


def discard_input() -> None:
    termios.tcflush(sys.stdin, termios.TCIFLUSH)


def ask_yes_or_no(question: str) -> bool | None:
    """Return None if there is no clear answer. Enter means no. Raises `KeyboardInterrupt`."""
    print(question, end="", file=sys.stderr, flush=True)
    line = ""
    try:
        line = sys.stdin.readline()
    except UnicodeError:
        return None
    finally:
        if not line.endswith("\n"):
            print(file=sys.stderr)
    if not line:  # the end of the input
        return None
    return _ANSWERS.get(line.strip().lower())
