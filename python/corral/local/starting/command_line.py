"""Take a system prompt out of the command line of `corral up`, which all users can read."""

import contextlib
import os
import shlex
import sys
from collections.abc import Sequence
from typing import Final

_VARIABLE: Final = "CORRAL_UP_ARGUMENTS"


def hide_arguments(argv: Sequence[str]) -> Sequence[str]:
    """Return the arguments. With `--system`, first restart the program with them in a variable."""
    if hidden := os.environ.pop(_VARIABLE, ""):
        return shlex.split(hidden)
    has_prompt = any(word.partition("=")[0] == "--system" for word in argv)
    if has_prompt and sys.orig_argv[-len(argv) :] == list(argv):
        program = [sys.executable, *sys.orig_argv[1 : -len(argv)]]
        with contextlib.suppress(OSError):  # too long for one variable
            os.execve(sys.executable, program, os.environ | {_VARIABLE: shlex.join(argv)})
    return argv
