"""Print what `corral say` receives, and get the answer to an agent's question.

It prints every event, only the final reply, or one JSON object.
"""

import json
import shlex
import signal
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from corral.core.text import has_control, printable
from corral.local import hints

ANSWERED: Final = "answered"
QUESTION: Final = "input_required"  # a question that got no answer
ACCEPTED: Final = "accepted"  # a command that has no reply
WAITING: Final = "waiting"  # the message is stored, and has got only a hint so far
NOT_SENT: Final = "not_sent"  # a hint is all that the message gets
SUCCESSES: Final = (ANSWERED, QUESTION, ACCEPTED, "reply_blank", "nothing_to_report")


@dataclass
class Output:
    """`style` is `events`, `plain` or `json`. `parts` are the texts of the final reply."""

    style: str = "events"
    message_id: str = ""
    outcome: str = ANSWERED
    parts: list[str] = field(default_factory=list)
    attachments: list[str] = field(default_factory=list)

    def add(self, kind: str, text: str, *, is_final: bool) -> None:
        if kind == "attachment":
            self.attachments.append(text)
        elif is_final:
            self.parts.append(text)
        if self.style == "events":
            print(f"{kind}: {_escape(text.expandtabs())}", flush=True)

    def show_question(self, text: str) -> None:
        """Show a question before its prompt, unless it was printed already."""
        if self.style != "events":
            print(_escape(text), file=sys.stderr, flush=True)

    def finish(self, *, ok: bool) -> None:
        text = "\n".join(self.parts)
        if self.style == "json":
            fields = {"ok": ok, "outcome": self.outcome, "id": self.message_id, "text": text}
            print(json.dumps(fields | {"attachments": self.attachments}))
        elif self.style == "plain" and text:
            print(_escape(text), file=sys.stdout if ok else sys.stderr)


def choose_answer(given: str | None, question: str, output: Output) -> str | None:
    """Return the answer to a question: `--answer`, or a line typed at the terminal."""
    if given is None and sys.stdin.isatty() and sys.stdout.isatty():
        output.show_question(question)
        print("> ", end="", flush=True)
        previous = signal.signal(signal.SIGINT, signal.default_int_handler)
        try:
            given = sys.stdin.readline().strip() or None
        finally:
            signal.signal(signal.SIGINT, previous)
    if given is None:
        output.outcome = QUESTION
        output.parts = [question]
    return given


def print_trace_command(directory: Path | None, message_id: str) -> None:
    arguments = shlex.join(["--dir", str(directory), message_id] if directory else [message_id])
    print(f"details: {hints.program()} trace {arguments}", file=sys.stderr)


def _escape(text: str) -> str:
    return "\n".join(
        printable(line) if has_control(line.replace("\t", "")) else line
        for line in text.splitlines()
    )
