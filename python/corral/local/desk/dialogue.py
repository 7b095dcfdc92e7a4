"""The options, menus and errors that both commands have."""

import argparse
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from corral.core.errors import CorralError, UsageError
from corral.core.text import printable
from corral.local import hints, terminal
from corral.local.desk.runners import Runner
from corral.runner.vendors.default import Vendor

ROWS_MAX: Final = 15
TITLE_MAX_CHARS: Final = 60
ID_MIN_CHARS: Final = 4
ID_SHOWN_CHARS: Final = 13  # Codex's ids begin with the time


@dataclass(frozen=True)
class Entry:
    """A session of a terminal or a chat. `path` is its file."""

    runner: Runner
    vendor: Vendor
    id: str
    path: Path
    place: str

    def read_change_s(self) -> float:
        return self.path.lstat().st_mtime

    def read_title(self) -> str:
        """Return the first title: a fork may keep its earlier turns in its parents' files."""
        for file in reversed(self.list_files()):
            if title := self.vendor.read_title(file):
                return title
        return ""

    def _read_last_prompt(self) -> str:
        for file in self.list_files():
            if prompt := self.vendor.read_last_prompt(file):
                return prompt
        return ""

    def list_files(self) -> Sequence[Path]:
        return [self.path]

    def format_row(self) -> str:
        """Copies of one session have the same title, so the last prompt follows it."""
        when = time.strftime("%b %d %H:%M", time.localtime(self.read_change_s()))
        title = _shorten(self.read_title())
        prompt = _shorten(self._read_last_prompt())
        last = f"last: {prompt}" if prompt not in ("", title) else ""
        cells = (self.id[:ID_SHOWN_CHARS], when, self.runner.agent, self.place, title, last)
        return printable("  ".join(cell for cell in cells if cell))


def _shorten(text: str) -> str:
    return " ".join(text.split())[:TITLE_MAX_CHARS]


def format_rows(entries: Sequence[Entry]) -> list[str]:
    """Mark the copies of one session, which are given newest first."""
    keys = [(entry.runner.agent, entry.place, entry.read_title()) for entry in entries]
    rows = []
    for position, (entry, key) in enumerate(zip(entries, keys, strict=True)):
        row = entry.format_row()
        if keys.count(key) > 1:
            row += "  (newest)" if keys.index(key) == position else "  (older)"
        rows.append(row)
    return rows


def build_parser(command: str, description: str) -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog=f"{hints.program()} {command}", description=description, allow_abbrev=False
    )
    add = parser.add_argument
    add("id", nargs="?", metavar="ID", help="an id from the list, or its start; default: ask")
    add("--list", action="store_true", help="only print the list")
    add("--agent", metavar="NAME", help="only this agent; default: every Claude and Codex agent")
    add("--dir", type=Path, help="default: the deployment of this directory, or the service")
    return parser


def choose_entry[T: Entry](entries: Sequence[T], given: argparse.Namespace, noun: str) -> T | None:
    """Return the named entry, or ask for one. With `--list`, print them and return None."""
    entries = sorted(entries, key=Entry.read_change_s, reverse=True)
    if given.id is not None:
        start = given.id.lower()
        entries = [entry for entry in entries if entry.id.startswith(start)]
        if not entries or len(start) < ID_MIN_CHARS:
            raise UsageError(f"no {noun} here has the id {given.id!r}", hint="--list shows them")
    if given.list:
        print(*format_rows(entries), sep="\n")
        return None
    if given.id and len(entries) == 1:
        return entries[0]
    rows = format_rows(entries[:ROWS_MAX])
    hint = "give more of its id, or --agent" if given.id else "give its id as an argument"
    answer = ask_choice(f"Which {noun}?", rows, hint)
    if answer not in rows:
        raise UsageError(f"no {noun} was chosen", hint=f"type a number from 1 to {len(rows)}")
    return entries[rows.index(answer)]


def ask_choice(question: str, rows: Sequence[str], hint: str) -> str:
    """Return the row whose number the user types, or else what they type."""
    numbered = {str(number): row for number, row in enumerate(rows, 1)}
    for number, row in numbered.items():
        print(f"{number:>2}. {printable(row)}", file=sys.stderr)
    if not terminal.has_terminal():
        raise UsageError(f"cannot ask without a terminal: {question}", hint=hint)
    print(question, end=" ", file=sys.stderr, flush=True)
    answer = sys.stdin.buffer.readline().decode(errors="replace").strip()
    return numbered.get(answer, answer)


def run_command(name: str, command: Callable[[], int]) -> int:
    """Return the command's exit status, and print its error."""
    try:
        return command()
    except SystemExit as error:
        return 64 if error.code else 0
    except KeyboardInterrupt:
        print(file=sys.stderr)
        return 130
    except (CorralError, OSError) as error:
        print_error(name, error)
        return getattr(error, "exit_code", 74)


def print_error(name: str, error: Exception) -> None:
    """Print an error. A hint of several lines gets no parentheses, because it will be pasted."""
    if isinstance(error, CorralError) and "\n" in error.hint:
        print(f"{name}: {error.message}\n{error.hint}\n", file=sys.stderr)
    else:
        print(f"{name}: {error}", file=sys.stderr)


def explain_absence(name: str, problems: Sequence[CorralError]) -> CorralError:
    """Print each agent's reason for having nothing to choose from, and return the last."""
    for problem in problems[:-1]:
        print_error(name, problem)
    return problems[-1]
