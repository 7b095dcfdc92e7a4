"""Corral carries messages to AI agents and replies back, and loses none to a killed process."""

import sys

from corral.renamed import Finder

__version__ = "0.5.0"

# Every program imports this package before any module that exists only on Linux.
if sys.platform != "linux":
    sys.stderr.write("Corral needs Linux. On macOS or Windows, run it in a Linux VM.\n")
    sys.exit(69)

sys.meta_path.insert(0, Finder())
