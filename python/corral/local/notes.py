"""What a start tells its user."""

import sys

from corral.core.text import printable


def print_note(*lines: str) -> None:
    print("up: " + "\n  ".join(map(printable, lines)), file=sys.stderr, flush=True)


def print_warning(problem: str, *hints: str) -> None:
    print_note(f"warning: {problem}", *hints)


def print_error(error: object) -> None:
    """An error can have several lines, such as the end of a log."""
    print_note(*str(error).expandtabs().split("\n"))


def escape_lines(text: str) -> str:
    return "\n".join(map(printable, text.split("\n")))
