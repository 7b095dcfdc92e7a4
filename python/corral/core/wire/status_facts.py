"""What a notice or a progress report says, as data. No I/O.

cowboy writes one JSON object to the outbox, and the gateway shows it in the task's metadata.
"""

import json
import re
from dataclasses import asdict, dataclass
from typing import Final

from corral.core.text import storable
from corral.core.wire import issues, released_texts
from corral.core.wire.pulls import PullEvent, read_event

FACTS_FIELD: Final = "corral_facts"
FACTS_KEY: Final = "urn:corral:a2a:facts:1"
ITEM_MAX_CHARS: Final = 200
ITEMS_MAX: Final = 1_000_000
RESET_MAX_MS: Final = 32_503_680_000_000  # the year 3000


@dataclass(frozen=True, slots=True)
class Failure:
    """What is known about a run that ended without a reply. Codes are in `core.failures.kinds`."""

    actions: str = ""  # the list of the turn's tool calls
    nothing_ran: bool = False  # true only if that is certain
    resets_at_ms: int = 0  # the end of a usage limit, or of the wait that a server asks for
    transcriber_failed: bool = False  # as opposed to audio that is silent or too long
    # When the run stopped, if its agent has `auto_continue` and may be continued from there: after
    # an error of its model, or after a kill while no tool call was open.
    safe_stop_ms: int = 0
    is_outage: bool = False  # only in what release 0.8 has stored, in place of `kind`
    made_progress: bool = False  # the run finished a tool call before it failed
    kind: str = ""  # empty up to release 0.8, and if the outcome says everything
    obstacle: str = ""  # why a run with `auto_continue` has no `safe_stop_ms`
    leftovers: str = ""  # codes, separated by spaces
    task: str = ""  # of a turn that the agent started by itself: the `Chat.task` that caused it
    pushes: str = ""  # the line about what it has pushed, in Markdown

    def list_known(self) -> dict[str, str | int]:
        if self is NO_FAILURE:  # as in every successful result
            return {}
        return {name: value for name in self.__match_args__ if (value := getattr(self, name))}

    def keep_effects(self) -> Failure:
        """Return what stays true when a cancellation or a policy decides what follows."""
        return Failure(leftovers=self.leftovers, pushes=self.pushes)

    def split_work(self, work: str) -> tuple[str, str]:
        """Return the paragraph about leftovers and the list of tool calls. Either may be empty."""
        first, _, rest = work.partition("\n\n")
        if self.leftovers or released_texts.is_about_leftovers(first):
            return first, rest
        return "", work


NO_FAILURE: Final = Failure()


@dataclass(frozen=True, slots=True)
class Todo:
    """An agent's to-do list. `item` is the current one, and is empty once all are done."""

    item: str
    done: int
    total: int


@dataclass(frozen=True, slots=True)
class StatusFacts:
    failure: Failure | None = None
    todo: Todo | None = None
    reports_progress: bool | None = None  # whether the running agent does; None: unknown
    own_turns: int | None = None  # that the agent has started by itself since its last late output
    auto_continue: bool | None = None  # true if the agent has that setting
    pull_event: PullEvent | None = None  # of the runner's late output, whose text is its notice
    is_cost_report: bool | None = None  # of late output that only carries its task's cost
    issue_result: issues.Result | None = None  # of a turn in an issue task's conversation
    label_event: issues.LabelEvent | None = None  # of the runner's late output

    def to_json(self) -> dict[str, object]:
        return {name: value for name, value in asdict(self).items() if value is not None}

    def encode(self) -> str:
        """Return the outbox field, which is empty if nothing is known."""
        known = self.to_json()
        return json.dumps(known, separators=(",", ":")) if known else ""


def decode(field: bytes | str) -> StatusFacts:
    """Read the outbox field. One that is not JSON counts as absent."""
    try:
        return _read_facts(json.loads(field) if field else None)
    except ValueError, RecursionError:
        return StatusFacts()


def read_metadata(metadata: object) -> StatusFacts:
    """Return the facts in a task's metadata. Unknown keys and invalid facts are ignored."""
    return _read_facts(metadata.get(FACTS_KEY) if isinstance(metadata, dict) else None)


def _read_facts(value: object) -> StatusFacts:
    if not isinstance(value, dict):
        return StatusFacts()
    reports_progress = value.get("reports_progress")
    return StatusFacts(
        failure=read_failure(value.get("failure")),
        todo=_read_todo(value.get("todo")),
        reports_progress=reports_progress if isinstance(reports_progress, bool) else None,
        own_turns=read_number(value.get("own_turns"), ITEMS_MAX) or None,
        auto_continue=value.get("auto_continue") is True or None,
        pull_event=read_event(value.get("pull_event")),
        is_cost_report=value.get("is_cost_report") is True or None,
        issue_result=issues.read_result(value.get("issue_result")),
        label_event=issues.read_label_event(value.get("label_event")),
    )


def read_failure(value: object) -> Failure | None:
    if not isinstance(value, dict):
        return None
    return Failure(
        actions=_read_text(value.get("actions")),
        nothing_ran=value.get("nothing_ran") is True,
        resets_at_ms=read_number(value.get("resets_at_ms"), RESET_MAX_MS),
        transcriber_failed=value.get("transcriber_failed") is True,
        safe_stop_ms=read_number(value.get("safe_stop_ms"), RESET_MAX_MS),
        is_outage=value.get("is_outage") is True,
        made_progress=value.get("made_progress") is True,
        kind=_read_codes(value.get("kind")),
        obstacle=_read_codes(value.get("obstacle")),
        leftovers=_read_codes(value.get("leftovers")),
        task=_read_codes(value.get("task")),
        pushes=_read_text(value.get("pushes")),
    )


def _read_text(value: object) -> str:
    return storable(value) if isinstance(value, str) else ""


def _read_codes(value: object) -> str:
    return value if isinstance(value, str) and re.fullmatch("[a-z0-9_ ]{0,200}", value) else ""


def _read_todo(value: object) -> Todo | None:
    if not isinstance(value, dict):
        return None
    item = value.get("item")
    if not isinstance(item, str):
        return None
    total = read_number(value.get("total"), ITEMS_MAX)
    done = read_number(value.get("done"), total)
    return Todo(shorten_item(item), done, total) if total else None


def shorten_item(item: str) -> str:
    if len(item) > ITEM_MAX_CHARS:
        item = f"{item[: ITEM_MAX_CHARS - 1]}…"
    return storable(item)


def read_number(value: object, limit: int) -> int:
    """Return 0 for an invalid number. Protobuf's JSON writes every number as a float."""
    return int(value) if isinstance(value, int | float) and 0 <= value <= limit else 0
