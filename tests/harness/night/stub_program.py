"""The stub agent, led by the scripted model: `stub_program.py DIRECTORY MANNER`.

It reports its work as Claude's adapter does, and wakes itself for a timer or a command's end; or as
Codex's, which does not. It stores its history in DIRECTORY, and asks before the step `question`.
"""

import asyncio
import contextlib
import fcntl
import json
import os
import re
import signal
import sys
import time
from datetime import UTC, datetime
from pathlib import Path
from subprocess import DEVNULL, PIPE

from tests.unit.runner.turns.stub_agent import notify, say, send, session, update


class ModelError(Exception):
    """A failed request. A usage limit has the Unix time `resets_at`."""

    def __init__(self, text, resets_at=0):
        super().__init__(text)
        self.resets_at = resets_at


async def ask_model(port, messages):
    """Return the one block of the model's response."""
    tools = [{"name": name} for name in ("Bash", "TaskStop", "Agent", "ScheduleWakeup")]
    body = json.dumps({"messages": messages, "tools": tools, "stream": True})
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with contextlib.closing(writer):
        writer.write(f"POST /messages HTTP/1.0\nContent-Length: {len(body)}\n\n{body}".encode())
        head, _, text = (await reader.read()).decode().partition("\r\n\r\n")
    if reset := re.search(r"unified-reset: (\d+)", head):
        raise ModelError("You've hit your usage limit", int(reset[1]))
    if status := re.match(r"\S+ ([45]\d\d)", head):
        raise ModelError(f"API Error: {status[1]} {text}")
    if "message_stop" not in text:
        raise ModelError("stream disconnected before completion")
    _, start, change, *_ = map(json.loads, re.findall("^data: (.*)", text, re.MULTILINE))
    if "text" in change["delta"]:
        return {"type": "text", "text": change["delta"]["text"]}
    return start["content_block"] | {"input": json.loads(change["delta"]["partial_json"])}


class Agent:
    """What both manners share. One turn runs at a time."""

    def __init__(self, directory):
        self.directory = directory
        self.port = int((directory / "port").read_text())
        self.commands = {}  # by call id
        self.news = []  # for the model's next request
        self.answers = asyncio.Queue()
        self.lock = asyncio.Lock()
        self.tasks = asyncio.TaskGroup()
        self.turn = None

    @property
    def history(self):
        return self.directory / f"{session['sessionId']}.history"

    def remember(self, role, *blocks):
        with self.history.open("a") as file:
            file.write(json.dumps({"role": role, "content": blocks}) + "\n")

    async def serve(self):
        async with self.tasks:
            while line := await asyncio.to_thread(sys.stdin.readline):
                self.handle(json.loads(line))
            os._exit(0)

    def handle(self, message):
        match message.get("method"):
            case None:
                self.answers.put_nowait(message)
            case "initialize":
                result = {
                    "protocolVersion": 1,
                    "agentInfo": {"name": self.name, "version": self.version},
                    "agentCapabilities": {"sessionCapabilities": {"resume": {}}},
                    "_meta": {"steering": {"supported": True}},
                }
                send(id=message["id"], result=result)
            case "session/new" | "session/resume":
                session.update(message["params"])
                send(id=message["id"], result={"sessionId": session["sessionId"]})
            case "session/prompt":
                self.tasks.create_task(self.answer_prompt(message))
            case "session/cancel" if self.turn:
                self.turn.cancel()
            case "_session/steering":
                self.news += message["params"]["prompt"]
                send(id=message["id"], result={"outcome": "injected"})
            case _ if "id" in message:
                send(id=message["id"], result={})

    async def answer_prompt(self, request):
        async with self.lock:
            self.news += request["params"]["prompt"]
            send(id=request["id"], **await self.run_turn("human"))

    async def run_turn(self, origin):
        """Return the response that a prompt gets."""
        self.begin_turn()
        self.turn = asyncio.create_task(self.follow_model())
        response = {"result": {"stopReason": "end_turn"}}
        try:
            await self.turn
        except asyncio.CancelledError:
            self.remember("user", {"type": "text", "text": "[Request interrupted by user]"})
            response = {"result": {"stopReason": "cancelled"}}
        except ModelError as error:
            response = self.report_error(error, origin)
        self.end_turn(origin)
        return response

    async def follow_model(self):
        while True:
            if self.news:
                self.remember("user", *self.news)
                self.news.clear()
            messages = [json.loads(line) for line in self.history.read_text().splitlines()]
            block = await ask_model(self.port, messages)
            self.remember("assistant", block)
            if "text" in block:
                update("agent_message_chunk", content=block, messageId=str(len(messages)))
                return
            if block["name"] == "Agent":
                await self.run_subagent(block["id"], block["input"]["prompt"].partition(": ")[2])
            elif block["name"] == "ScheduleWakeup":
                self.set_timer(block["id"], block["input"])
            else:
                await self.call_tool(block["id"], **block["input"])

    async def call_tool(self, key, command, run_in_background=False, **fields):
        call = {"toolCallId": key, "kind": "execute", "title": command, **fields}
        call["rawInput"] = {"command": command}
        update("tool_call", status="in_progress", **call)
        if command.endswith("question"):
            options = [{"optionId": "yes", "name": "Yes", "kind": "allow_once"}]
            params = {"sessionId": session["sessionId"], "toolCall": call, "options": options}
            send(id=key, method="session/request_permission", params=params)
            if (await self.answers.get())["result"]["outcome"].get("optionId") != "yes":
                raise asyncio.CancelledError
        process = await asyncio.create_subprocess_exec(
            *command.split(), stdin=DEVNULL, stdout=PIPE, stderr=DEVNULL, start_new_session=True
        )
        self.commands[key] = process
        if run_in_background:
            self.store_result(key, f"Command running in background with ID: {key}")
            self.tasks.create_task(self.watch_command(key, command))
        else:
            output, _ = await process.communicate()
            self.store_result(key, output.decode())
            end_call(key, process.returncode)

    def store_result(self, key, text):
        self.remember("user", {"type": "tool_result", "tool_use_id": key, "content": text})


def end_call(key, exit_code=0):
    status = "failed" if exit_code else "completed"
    update("tool_call_update", toolCallId=key, status=status, rawOutput={"exit_code": exit_code})


def send_sdk_message(**message):
    notify("_claude/sdkMessage", json.dumps({"message": {"type": "system", **message}}))


class Claude(Agent):
    name = "@agentclientprotocol/claude-agent-acp"
    version = "0.117.1"

    def begin_turn(self):
        send_sdk_message(subtype="session_state_changed", state="running")

    def end_turn(self, origin):
        cost = {"amount": 0, "currency": "USD"}
        meta = {"_claude/origin": {"kind": origin}} if origin else {}
        update("usage_update", used=1, size=200_000, cost=cost, _meta=meta)
        send_sdk_message(subtype="session_state_changed", state="idle")

    def report_error(self, error, origin):
        if error.resets_at:
            limit = {"status": "rejected", "resetsAt": error.resets_at}
            update("usage_update", _meta={"_claude/rateLimit": limit})
        say(str(error))
        send_sdk_message(type="result", is_error=True, result=str(error), origin={"kind": origin})
        return {"error": {"code": -32603, "message": f"Internal error: {error}"}}

    async def call_tool(self, key, task_id=None, **arguments):
        if task_id is None:
            await super().call_tool(key, **arguments)
            return
        update("tool_call", toolCallId=key, kind="other", title="TaskStop")
        process = self.commands.pop(task_id)
        os.killpg(process.pid, signal.SIGKILL)
        send_sdk_message(subtype="task_notification", task_id=task_id, status="stopped")
        await process.wait()
        response = {"task_id": task_id, "task_type": "local_bash"}
        tool = {"toolName": "TaskStop", "toolResponse": response}
        update("tool_call_update", toolCallId=key, _meta={"claudeCode": tool})
        self.store_result(key, "Stopped")
        end_call(key)

    def set_timer(self, key, arguments):
        """It is due at once, and late until its gate opens."""
        tool = {
            "toolName": "ScheduleWakeup",
            "toolResponse": {"scheduledFor": int(time.time()) * 1000},
        }
        update("tool_call", toolCallId=key, kind="other", title="ScheduleWakeup")
        update("tool_call_update", toolCallId=key, status="completed", _meta={"claudeCode": tool})
        self.store_result(key, "Scheduled")
        self.tasks.create_task(self.fire_timer(Path(arguments["reason"]), arguments["prompt"]))

    async def fire_timer(self, gate, prompt):
        with contextlib.suppress(FileNotFoundError), gate.open() as file:
            await asyncio.to_thread(fcntl.flock, file, fcntl.LOCK_SH)
        async with self.lock:
            self.news.append({"type": "text", "text": prompt})
            await self.run_turn(None)  # only a timer's turn has no origin

    async def run_subagent(self, key, command):
        task = {"task_id": key, "tool_use_id": key, "description": "helper"}
        meta = {"claudeCode": {"toolName": "Agent"}}
        update("tool_call", toolCallId=key, kind="think", title="helper", _meta=meta)
        send_sdk_message(subtype="task_started", task_type="local_agent", **task)
        status = "stopped"
        try:
            meta = {"claudeCode": {"parentToolUseId": key}}
            await self.call_tool(f"{key}-1", command=command, _meta=meta)
            status = "completed"
        finally:
            send_sdk_message(subtype="task_notification", status=status, **task)
        end_call(key)

    async def watch_command(self, key, command):
        task = {"task_id": key, "tool_use_id": key, "description": command}
        send_sdk_message(subtype="task_started", task_type="local_bash", **task)
        tool = {"toolName": "Bash", "toolResponse": {"backgroundTaskId": key}}
        update("tool_call_update", toolCallId=key, status="completed", _meta={"claudeCode": tool})
        status = "failed" if await self.commands[key].wait() else "completed"
        if key not in self.commands:
            return
        send_sdk_message(subtype="task_notification", status=status, **task)
        self.news.append({"type": "text", "text": f"<task-notification>{command}: {status}"})
        async with self.lock:
            if self.news:
                await self.run_turn("task-notification")


def send_thread_status(status):
    update("session_info_update", _meta={"codex": {"threadStatus": {"type": status}}})


class Codex(Agent):
    name = "@agentclientprotocol/codex-acp"
    version = "2.14.1"

    def begin_turn(self):
        send_thread_status("active")

    def end_turn(self, _origin):
        send_thread_status("idle")

    def report_error(self, error, _origin):
        send_thread_status("systemError")
        if error.resets_at:
            data = {"resetsAt": datetime.fromtimestamp(error.resets_at, UTC).isoformat()}
            return {"error": {"code": -32003, "message": str(error), "data": data}}
        say(str(error))
        return {"result": {"stopReason": "end_turn"}}

    async def run_subagent(self, key, command):
        def report(state):
            activity = {"agentThreadId": key, "agentPath": "helper", "activityKind": state}
            update("tool_call", toolCallId=f"{key}-{state}", status="completed", rawInput=activity)

        report("started")
        await self.call_tool(key, command)
        report("completed")

    async def watch_command(self, key, _command):
        end_call(key, await self.commands[key].wait())


if __name__ == "__main__":
    manner = {"claude": Claude, "codex": Codex}[sys.argv[2]]
    asyncio.run(manner(Path(sys.argv[1])).serve())
