"""The commands that a person has allowed for the rest of one prompt. No I/O.

Codex names each command's directory. Claude does not, and its shell stays wherever a command has
left it, so such an allowance ends with any call that may change the directory.
"""

import json
import re
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any, Final

from corral.core.shapes import as_list, as_object, read_text
from corral.runner.acp.questions.approvals import Permission
from corral.runner.replies.redaction import MASK
from corral.runner.vendors.default import Mark
from corral.runner.vendors.registry import has_mark

_QUOTES: Final = re.compile(r"""['"\\]""")
_MOVES: Final = re.compile(
    r"(?<![\w./-])(?:cd|chdir|pushd|popd|source|eval)(?![\w./-])|(?:^|[;&|{]|then|do)[ \t]*\.\s",
    re.MULTILINE,
)
_ENTERS_ABSOLUTE_PATH: Final = re.compile(r"cd /[\w./-]* &&[^;\n]*")


class Allowances:
    def __init__(self) -> None:
        self._allowed: set[str] = set()
        self._moves = 0  # stands for the directory of a command that names none
        # By the ids of calls that have not ended:
        self._inputs: dict[str, dict[str, Any]] = {}
        self._moving: set[str] = set()
        self._delegated: set[str] = set()

    def observe(self, update: Mapping[str, Any]) -> None:
        """Follow a tool call, whether or not the agent asks about it."""
        if "toolCallId" not in update:
            return
        call_id = str(update["toolCallId"])
        if update.get("sessionUpdate") == "tool_call":  # some models reuse an id
            self._inputs.pop(call_id, None)
        self._inputs.setdefault(call_id, {}).update(as_object(update.get("rawInput")))
        if has_mark(update, Mark.SUBAGENT):
            self._delegated.add(call_id)
        if _may_change_directory(update):
            self._moving.add(call_id)
        if call_id in self._moving:
            self._moves += 1
        if update.get("status") in ("completed", "failed"):
            del self._inputs[call_id]
            self._moving.discard(call_id)
            self._delegated.discard(call_id)

    def _identify(self, call_id: str, call: Mapping[str, Any], inert: Sequence[str]) -> str | None:
        """Return all of a request that can affect what runs, or None if it names no command."""
        if _may_change_directory(call):
            self._moving.add(call_id)
        raw_input = self._inputs.get(call_id, {}) | as_object(call.get("rawInput"))
        arguments = {key: value for key, value in raw_input.items() if key not in inert}
        line = arguments.get("command")
        if call.get("kind") != "execute" or not line or call_id in self._delegated:
            return None
        names_directory = bool(arguments.get("cwd") or _ENTERS_ABSOLUTE_PATH.fullmatch(str(line)))
        if self._moving and not names_directory:
            return None
        remarks = [raw_input[key] for key in inert if isinstance(raw_input.get(key), str)]
        content = _list_relevant_content(call, remarks)
        title = line if call.get("title") in remarks else call.get("title")
        labels = [call.get("name"), title, call.get("locations")]
        directory = None if names_directory else self._moves
        whole = json.dumps([arguments, content, labels, directory], sort_keys=True)
        return None if MASK.decode() in whole else whole  # two secrets would look the same

    def offer(
        self, permission: Permission, request: Mapping[str, Any], inert: Sequence[str] = ()
    ) -> bool:
        """Let the person allow a request's command. Return whether they have done so before."""
        call_id = str(as_object(request.get("toolCall")).get("toolCallId"))
        command = self._identify(call_id, permission.tool_call, inert)
        if command is None or not permission.only("allow_once"):
            return False
        permission.remember = partial(self._allowed.add, command)
        return command in self._allowed


def _list_relevant_content(call: Mapping[str, Any], remarks: Sequence[str]) -> list[object]:
    """Return a call's content without terminals, and without a remark at its start.

    Adapters repeat a command's description there.
    """
    content = [item for item in as_list(call.get("content")) if "terminalId" not in as_object(item)]
    text = read_text(content[0]) if content else ""
    if not text:
        return content
    for remark in remarks:
        if text == remark or text.startswith(f"{remark}\n"):
            text = text[len(remark) + 1 :]
            break
    return [text, *content[1:]] if text else content[1:]


def _may_change_directory(call: Mapping[str, Any]) -> bool:
    """Whether the call may leave the agent's shell in another directory. It errs toward yes."""
    arguments = as_object(call.get("rawInput"))
    if has_mark(call, Mark.DIRECTORY_CHANGE):
        return True
    return _MOVES.search(_QUOTES.sub("", str(arguments.get("command")))) is not None
