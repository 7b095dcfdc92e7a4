"""Find what a terminal has written into the file of a chat's Claude session.

`claude --continue` opens such a session without a lock. Its messages form a tree, and the next
load follows the branch that was written last.
"""

from pathlib import Path
from typing import Any, Final

from corral.core.shapes import as_object
from corral.runner.vendors.session_files import READ_MAX_BYTES, TAIL_BYTES, Visit, read_entries

_TERMINALS: Final = ("cli", "sdk-cli", "claude-vscode", "claude-desktop")
_HISTORY_MAX_BYTES: Final = 1024**3


def ends_in_terminal(path: Path) -> bool:
    for max_bytes in (TAIL_BYTES, READ_MAX_BYTES):  # one entry can fill the shorter tail
        messages = list(filter(_is_message, read_entries(path, tail=True, max_bytes=max_bytes)))
        if messages:
            return _is_terminals(messages[-1])
    return False


def read_last_reply(path: Path) -> str:
    """Return the id that the last reply of a fork has in the fork's parent."""
    original = ""
    for entry in read_entries(path, max_bytes=_HISTORY_MAX_BYTES):
        if _is_reply(entry):
            original = str(as_object(entry.get("forkedFrom")).get("messageUuid"))
    return original


def read_saved_cost(path: Path) -> float:
    """Return the total that Claude saved last. It does so when it exits, but not if killed."""
    saved = 0.0
    for entry in read_entries(path, max_bytes=_HISTORY_MAX_BYTES):
        if entry.get("type") == "cost-state" and isinstance(entry.get("totalCostUSD"), int | float):
            saved = entry["totalCostUSD"]
    return saved


def find_visit(path: Path) -> Visit | None:
    """Return what a terminal has done that the chat's last reply does not include, or None."""
    parents: dict[str, str] = {}
    foreign: dict[str, bool] = {}  # the terminal's messages, and whether each is a reply
    own: dict[str, Any] = {}  # the chat's last reply
    leaf = ""  # a terminal that quits names its branch, even if it has added nothing
    for entry in read_entries(path, max_bytes=_HISTORY_MAX_BYTES):
        uuid = str(entry.get("uuid"))
        if "uuid" in entry:
            parents[uuid] = str(entry.get("parentUuid") or entry.get("logicalParentUuid"))
        if entry.get("type") == "last-prompt":
            leaf = str(entry.get("leafUuid") or "")
        if not _is_message(entry):
            continue
        leaf = ""
        if _is_terminals(entry):
            foreign[uuid] = _is_reply(entry)
        elif _is_reply(entry):
            own = entry
    reply = str(own.get("uuid"))
    later = _list_subtree(reply, parents)
    is_rewound = leaf in parents and leaf not in later
    # A terminal's messages that lead up to the chat's last reply are part of the chat already.
    earlier = reply
    while earlier in parents:
        foreign.pop(earlier, None)
        earlier = parents.pop(earlier)
    has_turns = any(foreign.values())
    has_other_branch = is_rewound or bool(foreign.keys() - later)
    if not (own and has_other_branch):
        return Visit(has_turns) if foreign else None
    point = {"version": 1, "messageId": as_object(own.get("message")).get("id") or reply}
    return Visit(has_turns, reply, {"_meta": {"jetbrains": {"air": {"fork": point}}}})


def _list_subtree(root: str, parents: dict[str, str]) -> set[str]:
    """Return an entry's id, and the ids of all that follow from it."""
    subtree = {root}
    for uuid, parent in parents.items():  # a parent is written before its children
        if parent in subtree:
            subtree.add(uuid)
    return subtree


def _is_message(entry: dict[str, Any]) -> bool:
    return entry.get("type") in ("user", "assistant") and not entry.get("isSidechain")


def _is_reply(entry: dict[str, Any]) -> bool:
    """Claude Code adds replies of its own, as to a prompt that was interrupted."""
    is_synthetic = as_object(entry.get("message")).get("model") == "<synthetic>"
    return _is_message(entry) and entry["type"] == "assistant" and not is_synthetic


def _is_terminals(entry: dict[str, Any]) -> bool:
    """A fork's copies of a terminal's messages belong to the chat."""
    return entry.get("entrypoint") in _TERMINALS and "forkedFrom" not in entry
