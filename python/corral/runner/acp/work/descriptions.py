"""Name an agent's work in notices and notes. No I/O."""

from collections.abc import Iterable
from typing import Final

from corral.core.wire.a2a import WORK_ENDING
from corral.core.wire.work import LOOPS, WorkKind
from corral.runner.acp.machine.items import Command, Item
from corral.runner.acp.tools.tool_calls import format_code
from corral.runner.acp.work.work_log import CALLS_SHOWN_MAX, STARTED

ENDINGS_NOTE: Final = "Note from the chat system: {ended}"


def describe_item(item: Item) -> str:
    if not item.text:
        return f"a {item.kind}"
    code = format_code(item.text)
    return code if item.kind is WorkKind.COMMAND else f"the {item.kind} {code}"


def describe_lost(items: Iterable[Item]) -> str:
    """Return the list for a notice that this work was cut short. Empty if it names nothing."""
    lists: dict[str, list[str]] = {STARTED: [], "Ended": []}
    for item in items:
        if item.kind is not WorkKind.TURN and not item.is_helper:
            lists["Ended" if item.kind in LOOPS else STARTED].append(describe_item(item))
    sentences = [
        f"{heading}: {', '.join(list(dict.fromkeys(names))[-CALLS_SHOWN_MAX:])}."
        for heading, names in lists.items()
        if names
    ]
    return " ".join([*sentences, WORK_ENDING]) if sentences else ""


def describe_endings(items: Iterable[Item]) -> str:
    names = []
    for item in items:
        name = describe_item(item)
        if isinstance(item, Command) and item.exit_status is not None:
            name += f" (exit status {item.exit_status})"
        names.append(name)
    shown = names[:CALLS_SHOWN_MAX]
    if hidden := len(names) - len(shown):
        shown.append(f"and {hidden} more")
    return f"Background work has ended: {', '.join(shown)}."
