"""What a start tells its user."""

import sys

from corral.core.text import printable


def print_note(*lines: str) -> None:
    print("up: " + "\n  ".join(map(printable, lines)), file=sys.stderr, flush=True)


def print_warning(problem: str, *hints: str) -> None:
    print_note(f"warning: {problem}", *hints)
