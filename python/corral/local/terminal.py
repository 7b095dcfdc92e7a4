"""Whether a command can ask its user a question."""

import os
import sys


def has_terminal() -> bool:
    """A background job has none: reading would stop it."""
    if not all(stream and stream.isatty() for stream in (sys.stdin, sys.stderr)):
        return False
    try:
        return os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    except OSError:  # no job control
        return True
