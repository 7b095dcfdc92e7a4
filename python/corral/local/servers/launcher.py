"""Import modules, wait for permission, and run a program: `launcher MODULE,… PROGRAM ARG…`.

The permission is a byte on standard input. If that ends without one, the program never runs.
"""

import contextlib
import importlib
import os
import runpy
import sys

from corral.core.cli import defer_garbage_collection
from corral.core.imports import hide_ca_bundle


def main() -> None:
    modules = sys.argv.pop(1)
    program = sys.argv.pop(1)
    defer_garbage_collection()
    for module in modules.split(","):
        # The program reports a failed import.
        with contextlib.suppress(ImportError), hide_ca_bundle():
            importlib.import_module(module)
    if os.read(sys.stdin.fileno(), 1):
        runpy.run_module(program, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
