"""What a notice or a progress report says, as data. No I/O.

cowboy writes one JSON object to the outbox, and the gateway shows it in the task's metadata.
"""

import json
import re
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from typing import Annotated, Any, Final

from corral.core import codec
from corral.core.text import storable
from corral.core.wire import attachments, released_texts
from corral.core.wire.values import OptionalTimeMs, read_number

FACTS_FIELD: Final = "corral_facts"
FACTS_KEY: Final = "urn:corral:a2a:facts:1"
ITEM_MAX_CHARS: Final = 200
ITEMS_MAX: Final = 1_000_000
CARRIED_MAX_CHARS: Final = 64 * 1024  # of all carried facts, as JSON


def _read_text(value: object) -> str:
    return storable(value) if isinstance(value, str) else ""


def _read_codes(value: object) -> str:
    return value if isinstance(value, str) and re.fullmatch("[a-z0-9_ ]{0,200}", value) else ""


_Text = Annotated[str, _read_text]
_Codes = Annotated[str, _read_codes]


@dataclass(frozen=True, slots=True)
class Failure:
    """What is known about a run that ended without a reply. Codes are in `core.failures.kinds`."""

    actions: _Text = ""  # the list of the turn's tool calls
    nothing_ran: bool = False  # true only if that is certain
    resets_at_ms: OptionalTimeMs = 0  # the end of a usage limit, or of a server's `Retry-After`
    transcriber_failed: bool = False  # as opposed to audio that is silent or too long
    # When the run stopped, if its agent has `auto_continue` and may be continued from there: after
    # an error of its model, or after a kill while no tool call was open.
    safe_stop_ms: OptionalTimeMs = 0
    is_outage: bool = False  # only in what release 0.8 has stored, in place of `kind`
    made_progress: bool = False  # the run finished a tool call before it failed
    kind: _Codes = ""  # empty up to release 0.8, and if the outcome says everything
    obstacle: _Codes = ""  # why a run with `auto_continue` has no `safe_stop_ms`
    leftovers: _Codes = ""  # codes, separated by spaces
    task: _Codes = ""  # of a turn that the agent started by itself: the `Chat.task` behind it
    pushes: _Text = ""  # the line about what it has pushed, in Markdown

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
    """The facts that cowboy knows, and the others beside them in the same object."""

    failure: Annotated[Failure | None, read_failure] = None
    todo: Annotated[Todo | None, _read_todo] = None
    reports_progress: bool | None = None  # whether the running agent does; None: unknown
    auto_continue: Annotated[bool | None, lambda value: value is True or None] = None  # the setting
    carried: Mapping[str, Any] = field(default_factory=dict)  # the runner's; see `run_facts`

    def to_json(self) -> dict[str, object]:
        known = {name: value for name, value in asdict(self).items() if value is not None}
        carried: dict[str, object] = known.pop("carried")
        return known | carried

    def encode(self) -> str:
        """Return the outbox field, which is empty if nothing is known."""
        known = self.to_json()
        return json.dumps(known, separators=(",", ":")) if known else ""


def decode(text: bytes | str) -> StatusFacts:
    """Read the outbox field. One that is not JSON counts as absent."""
    return from_json(codec.parse(text))


def read_metadata(metadata: object) -> StatusFacts:
    """Return the facts in a task's metadata. Invalid facts are ignored."""
    return from_json(metadata.get(FACTS_KEY) if isinstance(metadata, dict) else None)


def from_json(value: object) -> StatusFacts:
    if not isinstance(value, dict):
        return StatusFacts()
    return codec.convert_tolerant(value | {"carried": select_carried(value)}, StatusFacts)


def select_carried(facts: Mapping[str, Any]) -> dict[str, Any]:
    """Return the facts that are not cowboy's, except any that could break a store or client."""
    carried: dict[str, Any] = {}
    free_chars = CARRIED_MAX_CHARS
    for name in facts:
        if name in StatusFacts.__match_args__:
            continue
        try:
            attachments.check_depth(facts[name])
            text = json.dumps({name: facts[name]}, ensure_ascii=False, allow_nan=False)
        except ValueError:
            continue
        if len(text) <= free_chars:
            free_chars -= len(text)
            carried |= json.loads(storable(text))
    return carried


def read_failure(value: object) -> Failure | None:
    return codec.convert_tolerant(value, Failure) if isinstance(value, dict) else None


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
