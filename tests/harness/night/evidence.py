"""What a night leaves behind outside Corral, as one list in the order of time.

| from | `what` | `subject` |
| --- | --- | --- |
| marker files | `started`, `finished` | a step |
| the model's log | `asked`, `held`, `answered` | the next step, or a task |
| | `heard`, `halted` | a background step |
| | `set`, `fired` | a timer |
| | `refused` | a fault. The `text` is the time at which a usage limit ends |
| the room | `posted` | the task or command that the post replies to, if any |
| the night itself | `did` | an event of its plan, or a request |
| the ledger | `did` | `due`, for a skipped wait. The `text` is the time at which it would end |
"""

import math
import re
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from corral.local.servers.matrix_client import Event, replies_to, shown
from tests.harness.night.plans import KILLS


class Fact(NamedTuple):
    at: float  # Unix time
    what: str
    subject: str
    text: str = ""

    @property
    def task(self) -> str:
        return self.subject.partition("_")[0]


class Evidence(list[Fact]):
    """A night's facts, oldest first. Each selection is evidence again."""

    def select(self, what: str, *subjects: str) -> Evidence:
        facts = [fact for fact in self if fact.what == what]
        return Evidence(fact for fact in facts if not subjects or fact.subject in subjects)

    def search(self, pattern: str) -> Evidence:
        return Evidence(post for post in self.select("posted") if re.search(pattern, post.text))

    def after(self, at: float) -> Evidence:
        return Evidence(fact for fact in self if fact.at > at)

    def before(self, at: float) -> Evidence:
        return Evidence(fact for fact in self if fact.at < at)

    @property
    def first_at(self) -> float:
        return self[0].at if self else math.inf

    def list_unfinished(self) -> set[str]:
        """Return the steps that were started, and have neither finished nor been halted."""
        steps = set()
        for fact in self:
            if fact.what == "started":
                steps.add(fact.subject)
            elif fact.what in ("finished", "halted"):
                steps.discard(fact.subject)
        return steps

    def list_running(self) -> set[str]:
        """Return the unfinished steps that no kill or stop can have ended."""
        ends = self.select("did", *KILLS, "!stop")
        return self.after(ends[-1].at if ends else 0).list_unfinished()

    def format_lines(self) -> Iterator[str]:
        for fact in self:
            yield f"{fact.at - self.first_at:6.2f} {fact.what} {fact.subject} {fact.text}".rstrip()


def read_files(folder: Path) -> Iterator[Fact]:
    for marker in folder.glob("*.marker"):
        for at, what in _read_rows(marker):
            yield Fact(float(at), what, marker.stem)
    for at, *fields in _read_rows(folder / "model.log"):
        yield Fact(float(at), *fields)


def _read_rows(file: Path) -> list[list[str]]:
    *complete, _ = file.read_text().split("\n")
    return [line.split() for line in complete]


def read_posts(events: Iterable[Event], ghost: str, sent: Mapping[str, str]) -> Iterator[Fact]:
    """Yield the agent's posts, without its progress. `sent` names people's messages by their id."""
    subjects = dict(sent)
    for event in events:
        if event["sender"] != ghost or event["type"] != "m.room.message":
            continue
        content = event["content"]
        target = replies_to(event) or content.get("m.relates_to", {}).get("event_id")
        subject = subjects.get(target, "")
        subjects[event["event_id"]] = subject
        text = " ".join(shown(event).split())
        if text.startswith("Schedule "):
            subject = "schedule"
        elif header := re.match(r"Pull request \d+(,|: )", text):
            subject = "pull" if header[1] == "," else "follow"
        is_progress = "corral.partial" in content and "!retry" not in text
        if not is_progress and not re.match(r"(Pull request \d+: )?(Working|Waiting)", text):
            yield Fact(event["origin_server_ts"] / 1000, "posted", subject, text)
