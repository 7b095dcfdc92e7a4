"""Corral carries messages to AI agents and replies back, and loses none to a killed process."""

import sys

from corral.renamed import Finder

__version__ = "0.4.0"

sys.meta_path.insert(0, Finder())
