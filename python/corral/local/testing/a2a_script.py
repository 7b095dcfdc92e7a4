"""The script language of the test A2A agent, and a task's state over time. Pure.

Words before the first keyword, such as a mention, are ignored.

| message | the agent |
| --- | --- |
| `echo TEXT`, or any other text | completes at once with the text |
| `after SECONDS TEXT` | works that long, then completes |
| `progress COUNT SECONDS TEXT` | reports COUNT steps in SECONDS, then completes |
| `artifact TEXT` | completes with the text as an artifact, and a file |
| `ask TEXT` | asks, then completes with the answer |
| `work` | works until it is canceled |
| `stubborn` | works, and cannot be canceled |
| `fail`, `reject`, `login` | ends in that state |
| `message TEXT` | responds with a message, without a task |
| `forget` | accepts the task, then loses it |
| `block SECONDS TEXT` | does not respond until it has completed |
| `refuse CODE` | responds with that JSON-RPC error, having done nothing |
| `http STATUS` | responds with that HTTP status, having done nothing |
| `deaf` | does the work, and closes the connection without a response |
| `hang` | does the work, and never responds |
| `garbage KIND` | does the work, and sends an invalid response (see `garbage`) |
"""

import base64
import json
from dataclasses import dataclass, field
from typing import Any, Final

_NUMBERS: Final = {"after": 1, "progress": 2, "block": 1, "refuse": 1, "http": 1}
WORDS: Final = frozenset(
    {
        "echo",
        "artifact",
        "ask",
        "work",
        "stubborn",
        "fail",
        "reject",
        "login",
        "message",
        "forget",
        "deaf",
        "hang",
        "garbage",
        *_NUMBERS,
    }
)
ENDED: Final = frozenset({"completed", "failed", "rejected", "canceled"})
FILE: Final = b"a file, made up"


@dataclass(frozen=True)
class Order:
    """A parsed instruction: its keyword, its numbers and the remaining text."""

    word: str
    numbers: tuple[float, ...]
    rest: str


def parse(text: str) -> Order:
    """Parse the instruction in a text. Anything else counts as `echo`."""
    words = text.split()
    at = next((n for n, word in enumerate(words) if word.lower() in WORDS), None)
    if at is None:
        return Order("echo", (), text)
    word = words[at].lower()
    count = _NUMBERS.get(word, 0)
    following = words[at + 1 :]
    try:
        numbers = tuple(float(number) for number in following[:count])
    except ValueError:
        numbers = ()
    if len(numbers) < count:
        return Order("echo", (), text)
    return Order(word, numbers, " ".join(following[count:]))


@dataclass
class AgentTask:
    """A task of the agent. Times are wall milliseconds."""

    task_id: str
    context_id: str
    order: Order
    began_ms: int
    messages: list[tuple[str, str]] = field(default_factory=list)  # the user's ids and texts
    answer: str | None = None  # to `ask`
    canceled: bool = False

    def state(self, now_ms: int) -> tuple[str, str]:
        """The state, and the text of its message."""
        elapsed_s = (now_ms - self.began_ms) / 1000
        word = self.order.word
        rest = self.order.rest
        numbers = self.order.numbers
        if self.canceled:
            return "canceled", ""
        match word:
            case "fail":
                return "failed", rest
            case "reject":
                return "rejected", rest
            case "login":
                return "auth-required", rest
            case "ask":
                if self.answer is None:
                    return "input-required", rest
                return "completed", f"answered: {self.answer}"
            case "work" | "stubborn":
                return "working", "at work"
            case "after" | "block" if elapsed_s < numbers[0]:
                return "working", ""
            case "progress" if elapsed_s < numbers[1]:
                step = int(elapsed_s / numbers[1] * numbers[0]) + 1
                return "working", f"step {step} of {int(numbers[0])}"
            case "artifact":
                return "completed", ""
        return "completed", rest

    def shown(self, now_ms: int, *, old: bool, history: int = 0) -> dict[str, Any]:
        """Return the task as in a response: A2A 1.0, or 0.3 if `old`."""
        state, text = self.state(now_ms)
        status: dict[str, Any] = {"state": _state(state, old=old)}
        if text:
            status["message"] = self.message(text, old=old)
        task: dict[str, Any] = {
            "id": self.task_id,
            "contextId": self.context_id,
            "status": status,
        }
        if old:
            task["kind"] = "task"
        if self.order.word == "artifact":
            parts = [text_part(self.order.rest, old=old), file_part(old=old)]
            task["artifacts"] = [{"artifactId": "result", "name": "result", "parts": parts}]
        if history:
            task["history"] = [
                {
                    "messageId": ident,
                    "role": "user" if old else "ROLE_USER",
                    "parts": [text_part(words, old=old)],
                }
                for ident, words in self.messages[-history:]
            ]
        return task

    def message(self, text: str, *, old: bool) -> dict[str, Any]:
        """A message of the agent in this task."""
        return agent_message(text, self.context_id, old=old) | {"taskId": self.task_id}


def agent_message(text: str, context_id: str, *, old: bool) -> dict[str, Any]:
    """A message of the agent, in 1.0 or (`old`) 0.3."""
    message: dict[str, Any] = {
        "messageId": f"of-{context_id}",
        "contextId": context_id,
        "role": "agent" if old else "ROLE_AGENT",
        "parts": [text_part(text, old=old)],
    }
    if old:
        message["kind"] = "message"
    return message


def text_part(text: str, *, old: bool) -> dict[str, Any]:
    return {"kind": "text", "text": text} if old else {"text": text}


def file_part(*, old: bool) -> dict[str, Any]:
    encoded = base64.b64encode(FILE).decode()
    if old:
        file = {"bytes": encoded, "mimeType": "text/plain", "name": "file.txt"}
        return {"kind": "file", "file": file}
    return {"raw": encoded, "mediaType": "text/plain", "filename": "file.txt"}


def _state(name: str, *, old: bool) -> str:
    return name if old else f"TASK_STATE_{name.upper().replace('-', '_')}"


def garbage(kind: str, request_id: object, task: dict[str, Any], *, old: bool) -> bytes:
    """Return the invalid response of this kind."""

    def answer(shown: object, ident: object = request_id) -> bytes:
        result = shown if old else {"task": shown}
        return json.dumps({"jsonrpc": "2.0", "id": ident, "result": result}).encode()

    match kind:
        case "html":
            return b"<html><body>502 Bad Gateway</body></html>"
        case "half":
            whole = answer(task)
            return whole[: len(whole) // 2]
        case "huge":
            return b" " * (64 * 1024 * 1024)
        case "wrong-id":
            return answer(task, "somebody else's")
        case "wrong-task":
            return answer(task | {"id": "somebody else's"})
        case "list":
            return json.dumps([task]).encode()
        case "no-state":
            return answer(task | {"status": {"state": 7}})
        case "deep":
            return b"[" * 100_000 + b"]" * 100_000
    # The kind "nul", and any unknown one: a text with a NUL and a lone surrogate.
    text = "a\x00b\ud800c"
    nul = {"state": _state("completed", old=old), "message": agent_message(text, "c", old=old)}
    return answer(task | {"status": nul})
