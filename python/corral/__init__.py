"""Corral carries messages to AI agents and replies back, and loses none to a killed process."""

import sys

# `python -m corral.…` puts the current directory on the module path. An agent may write there.
if sys.argv[:1] == ["-m"] and not sys.flags.safe_path:
    # `sys.argv` does not name the module yet. It is the word before the program's own arguments.
    _module = sys.orig_argv[-len(sys.argv)].removeprefix("-m")
    if _module.startswith("corral.") and __path__[0] != f"{sys.path[0]}/corral":
        del sys.path[0]

__version__ = "0.12.0"

# Every program imports this package before any module that exists only on Linux.
if sys.platform != "linux":
    sys.stderr.write("Corral needs Linux. On macOS or Windows, run it in a Linux VM.\n")
    sys.exit(69)
