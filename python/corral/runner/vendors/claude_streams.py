"""Find the text that Claude has streamed and then abandoned. ACP cannot take text back."""

from collections.abc import Mapping
from typing import Any, Final

from corral.core.shapes import as_list, as_object, read_text
from corral.runner.vendors.default import REPLACED_TEXT

WANTED_MESSAGES: Final = ({"type": "stream_event"}, {"type": "assistant"})


class Streams:
    """The responses of a session's model. An SDK message precedes the updates that it causes."""

    def __init__(self) -> None:
        self._deltas: list[tuple[int, str]] = []  # of the latest stream, with their block's index
        self._abandoned = ""
        self._successor_id: object = None
        self._unstreamed: list[object] = []  # the successor's texts, if it came in one piece

    def read_message(self, message: Mapping[str, Any]) -> None:
        if message.get("parent_tool_use_id"):
            return
        match message:
            case {"abandoned_blocks": {"from_block_index": int(first)}}:
                texts = [text for index, text in self._deltas if index >= first]
                self._abandoned = "".join(texts) or self._abandoned
                self._successor_id = None
            case {"event": {"type": "message_start", "message": {"id": message_id}}}:
                self._deltas = []
                self._unstreamed = []
                self._successor_id = message_id
            case {"event": {"index": int(index), "delta": {"text": str(text)}}}:
                self._deltas.append((index, text))
            case {"type": "result"} | {"type": "assistant", "error": str()}:
                self._abandoned = ""  # nothing replaces it
            case {"type": "assistant", "message": dict(whole)} if self._abandoned:
                self._successor_id = whole.get("id")
                blocks = map(as_object, as_list(whole.get("content")))
                self._unstreamed = [block.get("text") for block in blocks]
                if self._abandoned in self._unstreamed:
                    self._abandoned = ""  # the adapter does not send it again

    def mark_replacement(self, update: dict[str, Any]) -> dict[str, Any]:
        """Name the abandoned text in the first output of the response that replaces it."""
        if not (self._abandoned and self._successor_id):
            return update
        kind = update.get("sessionUpdate")
        if kind == "agent_message_chunk" and update.get("messageId") == self._successor_id:
            whole = self._abandoned + read_text(update)
            if whole in self._unstreamed:  # the adapter has left out what it had already sent
                update = update | {"content": {"type": "text", "text": whole}}
        elif kind != "tool_call":
            return update
        update = update | {REPLACED_TEXT: self._abandoned}
        self._abandoned = ""
        return update
