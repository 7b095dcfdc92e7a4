"""An A2A 1.0 echo agent: `python -m corral.local.agents.a2a_echo PORT [LOG]`.

The first word of a message selects the behaviour. Tasks are kept only in memory.

| message | behaviour |
| --- | --- |
| `slow SECONDS TEXT` | works that long with progress updates, then replies with TEXT |
| `ask TEXT` | asks TEXT, and repeats the answer |
| `fail TEXT` | fails |
| anything else | is repeated |

Each start appends the message id to LOG, so that starts can be counted.
"""

import asyncio
import itertools
import sys
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from aiohttp import web

from corral.local.servers.ports import LOOPBACK

SLOW_MAX_S = 3_600.0
STEPS = 4
TASKS_MAX = 10_000


class RefusedError(Exception):
    """A JSON-RPC error."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message


@dataclass
class Work:
    """One task."""

    number: int
    context_id: str
    text: str
    takes_s: float
    began_s: float
    state: str = "TASK_STATE_WORKING"

    @property
    def task_id(self) -> str:
        return f"task-{self.number}"

    def view(self) -> dict[str, Any]:
        status_text = self._advance()
        status: dict[str, Any] = {"state": self.state}
        if status_text:
            parts = [{"text": status_text}]
            message_id = f"{self.task_id}-{self.state}"
            status["message"] = {"messageId": message_id, "role": "ROLE_AGENT", "parts": parts}
        return {"id": self.task_id, "contextId": self.context_id, "status": status}

    def _advance(self) -> str:
        """Complete the task if its time is up. Return its status text."""
        gone_s = time.monotonic() - self.began_s
        if self.state == "TASK_STATE_WORKING" and gone_s >= self.takes_s:
            self.state = "TASK_STATE_COMPLETED"
        if self.state == "TASK_STATE_WORKING":
            step = int(gone_s / self.takes_s * STEPS)
            return f"{step * 100 // STEPS} % done" if step else ""
        return self.text


class EchoAgent:
    """The JSON-RPC methods that the bridge uses."""

    def __init__(self, url: str, log: Path | None = None) -> None:
        self.url = url
        self._log = log
        self._numbers = itertools.count(1)
        self._tasks: dict[str, Work] = {}

    def application(self) -> web.Application:
        app = web.Application()
        app.router.add_get("/.well-known/agent-card.json", self._card)
        app.router.add_post("/", self._call)
        return app

    async def _card(self, _request: web.Request) -> web.Response:
        interface = {"url": self.url, "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}
        return web.json_response(
            {
                "name": "Echo",
                "description": "Repeats your message.",
                "version": "1",
                "supportedInterfaces": [interface],
                "capabilities": {"streaming": False},
                "defaultInputModes": ["text/plain"],
                "defaultOutputModes": ["text/plain"],
                "skills": [],
            }
        )

    async def _call(self, request: web.Request) -> web.Response:
        asked = await request.json()
        answer: dict[str, Any] = {"jsonrpc": "2.0", "id": asked.get("id")}
        try:
            method = self._methods.get(asked.get("method"))
            if method is None:
                raise RefusedError(-32601, "no such method")
            answer["result"] = method(self, asked.get("params") or {})
        except RefusedError as error:
            answer["error"] = {"code": error.code, "message": error.message}
        return web.json_response(answer)

    def _send(self, params: dict[str, Any]) -> dict[str, Any]:
        message = params["message"]
        text = " ".join(part["text"] for part in message["parts"] if "text" in part)
        if "taskId" in message:
            return {"task": self._apply_answer(self._task(message["taskId"]), text).view()}
        if self._log is not None:
            with self._log.open("a", encoding="utf-8") as log:
                log.write(f"{message['messageId']}\n")
        number = next(self._numbers)
        context_id = message.get("contextId") or f"context-{number}"
        work = Work(number, context_id, text, takes_s=0.0, began_s=time.monotonic())
        word, _, rest = text.partition(" ")
        match word.lower():
            case "slow":
                seconds, _, status_text = rest.partition(" ")
                work.takes_s = _seconds(seconds)
                work.text = status_text or "done"
            case "ask":
                work.state = "TASK_STATE_INPUT_REQUIRED"
                work.text = rest or "What?"
            case "fail":
                work.state = "TASK_STATE_FAILED"
                work.text = rest or "It did not work."
        self._tasks[work.task_id] = work
        if len(self._tasks) > TASKS_MAX:
            oldest = next(iter(self._tasks))
            del self._tasks[oldest]
        return {"task": work.view()}

    @staticmethod
    def _apply_answer(work: Work, text: str) -> Work:
        if work.state != "TASK_STATE_INPUT_REQUIRED":
            raise RefusedError(-32004, "the task is not waiting for input")
        work.state = "TASK_STATE_COMPLETED"
        work.text = f"You said: {text}"
        return work

    def _get(self, params: dict[str, Any]) -> dict[str, Any]:
        return self._task(params.get("id")).view()

    def _cancel(self, params: dict[str, Any]) -> dict[str, Any]:
        work = self._task(params.get("id"))
        work.view()  # completes a task whose time is up
        if work.state not in {"TASK_STATE_WORKING", "TASK_STATE_INPUT_REQUIRED"}:
            raise RefusedError(-32002, "the task has ended")
        work.state = "TASK_STATE_CANCELED"
        work.text = ""
        return work.view()

    def _task(self, task_id: object) -> Work:
        work = self._tasks.get(str(task_id))
        if work is None:
            raise RefusedError(-32001, "no such task")
        return work

    _methods = {"SendMessage": _send, "GetTask": _get, "CancelTask": _cancel}  # noqa: RUF012


def _seconds(text: str) -> float:
    try:
        return min(max(float(text), 0.001), SLOW_MAX_S)
    except ValueError:
        raise RefusedError(-32602, "slow SECONDS TEXT") from None


async def serve(port: int, log: Path | None) -> None:
    """Serve until cancelled."""
    agent = EchoAgent(f"http://{LOOPBACK}:{port}/", log)
    runner = web.AppRunner(agent.application(), access_log=None)
    await runner.setup()
    await web.TCPSite(runner, LOOPBACK, port).start()
    await asyncio.Event().wait()


if __name__ == "__main__":
    asyncio.run(serve(int(sys.argv[1]), Path(sys.argv[2]) if len(sys.argv) > 2 else None))
