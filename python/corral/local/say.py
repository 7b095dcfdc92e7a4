"""`corral say TEXT`: send a message to an agent of a `corral up` or a host, and print the reply."""

import argparse
import asyncio
import json
import os
import shlex
import signal
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import asyncpg
import redis
import redis.asyncio

from corral import programs
from corral.bridge.domain import Reason
from corral.bridge.incoming import NoticeKind
from corral.bridge.matrix.messages import (
    CONTINUED,
    NOTICES,
    OUR_ID,
    PARTIAL,
    PLACEHOLDER,
    SEPARATE,
    is_question,
)
from corral.core import files
from corral.core.errors import CorralError, UnavailableError, UsageError
from corral.core.sqlfiles import load_sql
from corral.core.wire import attachments
from corral.local import hints, lookup, say_commands, say_gateway, say_output
from corral.local.config.last_start import list_last_accounts
from corral.local.say_output import Output
from corral.local.servers import wait
from corral.local.servers.matrix_client import Event, MatrixError, Person, replies_to, shown
from corral.local.servers.redis_client import client, command
from corral.local.stack import lifecycle, trial_room
from corral.local.stack.bridge import AGENT_NAME, PERSON, SERVER_NAME, START_TIMEOUT_S, ghost_of
from corral.local.stack.operator_env import OPERATOR
from corral.local.stack.topology import load_rendered
from corral.runner.vendors.system_prompt import is_chat_agent

ROOM_ALIAS = f"#{AGENT_NAME}-{PERSON}:{SERVER_NAME}"
STARTING_S = 5.0  # time for a `corral up` that has just started to take its lock
LEDGER_POLL_S = 1.0
LEDGER_TIMEOUT_S = 60.0
SQL = load_sql("corral.local", "sql/say.sql")
Query = Callable[..., Awaitable[dict[str, Any]]]
Route = Callable[[argparse.Namespace, Path, str, Output], Awaitable[None]]
FILE_TYPES = ("m.file", "m.image", "m.audio", "m.video")
# These notices stand in for a reply. Others are the reply to a command.
HINT_KINDS = (
    NoticeKind.AGENT_REMOVED,
    NoticeKind.ASIDE,
    NoticeKind.AUTH_FAILED,
    NoticeKind.BEHIND_QUESTION,
    NoticeKind.HELD,
    NoticeKind.HOW_TO_ANSWER,
    NoticeKind.NEAR_MISS,
    NoticeKind.RETRY_UNCLEAR,
)


@dataclass
class Conversation:
    """One mention of the agent, and the agent's events that relate to it."""

    person: Person
    room_id: str
    answer: str | None
    cancel: bool
    timeout_s: float
    agent: str = AGENT_NAME
    server_name: str = SERVER_NAME
    asked: str = ""  # the event id of the last mention
    request: str = ""  # the same, or the id of the request whose question that mention answered
    output: Output = field(default_factory=Output)
    post_id: str = ""  # the bridge's own id of the last event
    _ours: set[str] = field(default_factory=set)
    _printed: set[str] = field(default_factory=set)

    @property
    def ghost(self) -> str:
        return f"@{self.agent}:{self.server_name}"

    async def hold(self, text: str) -> str:
        """Send the mention, print each related event, and return the last text."""
        content = {"msgtype": "m.text", "body": f"@{self.agent} {text}", SEPARATE: True}
        mention = {"m.mentions": {"user_ids": [self.ghost]}}
        asked = await self.person.send(self.room_id, content | mention)
        self.asked = self.request = self.output.message_id = asked
        self._ours = {asked}
        self._printed = set()
        return await self.listen()

    async def listen(self) -> str:
        """Print each related event until one may be the last, and return its text."""
        while True:
            event = await self._next()
            self.post_id = event["content"].get(OUR_ID, "")
            self._printed.add(event["event_id"])
            self._ours.add(event["event_id"])
            body = shown(event)
            is_file = event["content"].get("msgtype") in FILE_TYPES
            is_progress = label(event) == "thread" or PARTIAL in event["content"]
            is_final = not (is_progress or body == PLACEHOLDER or is_question(event))
            self.output.add("attachment" if is_file else label(event), body, is_final=is_final)
            if body == PLACEHOLDER:
                if self.cancel:
                    await self.person.react(self.room_id, event["event_id"], "\N{CROSS MARK}")
            elif is_question(event):
                answer = _answer(self.answer, body, self.output)
                if answer is None:
                    return body
                await self.person.say(
                    self.room_id, answer, reply_to=event["event_id"], thread=_thread_root(event)
                )
            elif is_final and CONTINUED not in event["content"]:
                return body

    def follow(self, request: str, placeholder: str | None) -> None:
        """The mention answered a question, so the reply will relate to an earlier request."""
        seen = [event["event_id"] for event in self.person.timeline.get(self.room_id, ())]
        if self.asked in seen:
            self.request = request
            self._printed.update(seen[: seen.index(self.asked)])
            self._ours.update(event_id for event_id in (request, placeholder) if event_id)

    async def _next(self) -> Event:
        """Wait for the agent's next event that relates to one of this conversation."""

        def wanted(event: Event) -> bool:
            if event["sender"] != self.ghost or event["event_id"] in self._printed:
                return False
            return event["type"] != "m.reaction" and bool(related(event) & self._ours)

        return await self.person.until(self.room_id, wanted, "an answer", self.timeout_s)


def related(event: Event) -> set[str]:
    """Return the ids of the events that this one relates to."""
    relation = event.get("content", {}).get("m.relates_to", {})
    return {event_id for event_id in (relation.get("event_id"), replies_to(event)) if event_id}


def _thread_root(event: Event) -> str | None:
    return event["content"]["m.relates_to"]["event_id"] if label(event) == "thread" else None


def label(event: Event) -> str:
    kind = event["content"]["m.relates_to"].get("rel_type")
    return {"m.replace": "edit", "m.thread": "thread"}.get(str(kind), "reply")


def _answer(given: str | None, question: str, output: Output) -> str | None:
    """Return the answer to a question: `--answer`, or a line typed at the terminal."""
    if given is None and sys.stdin.isatty() and sys.stdout.isatty():
        output.show_question(question)
        print("> ", end="", flush=True)
        previous = signal.signal(signal.SIGINT, signal.default_int_handler)
        try:
            given = sys.stdin.readline().strip() or None
        finally:
            signal.signal(signal.SIGINT, previous)
    if given is None:
        output.outcome = say_output.QUESTION
        output.parts = [question]
    return given


def _print_trace_command(directory: Path | None, message_id: str) -> None:
    arguments = shlex.join(["--dir", str(directory), message_id] if directory else [message_id])
    print(f"details: {hints.program()} trace {arguments}", file=sys.stderr)


async def say(given: argparse.Namespace, output: Output | None = None) -> None:
    """Write to a deployment's agent, or to the host's if there is no deployment."""
    directory = await _find_deployment(given.dir)
    sending: Awaitable[None]
    if directory is None:
        sending = _say_through_gateway(given, None, given.agent, output or Output())
    else:
        send, default = await _choose_route(given, directory)
        sending = send(given, directory, given.agent or default, output or Output())
    try:
        await sending
    except wait.WaitTimeoutError:
        if output is not None and (output.parts or not output.message_id):
            raise  # it did not wait for the reply
        raise wait.WaitTimeoutError(
            f"no reply within {given.timeout_s:g} s (--timeout-s)",
            hint="the message is still being processed: trace it instead of resending it",
        ) from None


async def _choose_route(given: argparse.Namespace, directory: Path) -> tuple[Route, str]:
    """Wait until the deployment is ready. Return how to reach it, and its default agent."""
    if used := list_last_accounts(directory):
        account = used.get(given.agent) or next(iter(used.values()))
        raise UsageError(
            f"the agent is the Matrix account {account}, and `say` cannot log in as you",
            hint="write to it in your Matrix app; from a script, use a --webhook",
        )
    default = AGENT_NAME
    if not _started_by_a_program(directory):
        default = await wait.until_true(
            lambda: lifecycle.default_agent(directory), START_TIMEOUT_S, "`corral up` to be ready"
        )
    facts = directory / "facts.json"
    if facts.exists():
        return _say_in_room, default
    if "GATEWAY_CONFIG" in programs.environment([directory], {}):
        return _say_through_gateway, default
    return _say_in_inbox, default


async def _find_deployment(chosen: Path | None) -> Path | None:
    """Return None for the host's services."""
    places = [chosen] if chosen else await asyncio.to_thread(lookup.list_places)
    is_host = not chosen and await asyncio.to_thread(lookup.has_host_services)

    def running() -> list[Path]:
        return [
            place for place in places if lifecycle.running(place) or _started_by_a_program(place)
        ]

    if not is_host or os.geteuid() != 0:  # root on a host does not wait for a `corral up`
        with suppress(wait.WaitTimeoutError):
            await wait.until_true(running, STARTING_S, "`corral up` to start")
    try:
        directory = await asyncio.to_thread(lookup.find_deployment, chosen)
    except UsageError:
        return None if is_host else places[0]  # the caller reports that nothing runs there
    if lookup.is_stopped(directory):
        raise await asyncio.to_thread(lookup.explain_stopped, directory)
    return directory


def _started_by_a_program(directory: Path) -> bool:
    """A BridgeStack that a program started has no lock file."""
    return (directory / "facts.json").exists() and not (directory / lifecycle.LOCK_FILE).exists()


async def _say_in_room(
    given: argparse.Namespace, directory: Path, agent: str, output: Output
) -> None:
    entry = files.read_config(directory / "bridge.json")["agents"].get(agent, {})
    localpart = entry.get("localpart") or agent
    async with trial_room.open_session(directory) as person:
        room_id = await _enter_room(person, localpart, is_declared=bool(entry))
        talk = Conversation(
            person, room_id, given.answer, given.cancel, given.timeout_s, localpart, output=output
        )
        ledger = partial(_query_ledger, directory, agent)
        tasks: list[asyncio.Task[object]] = [
            asyncio.create_task(_wait_for_outcome(talk, ledger, given.text)),
            asyncio.create_task(_wait_for_silence(talk, ledger)),
        ]
        try:
            await next(asyncio.as_completed(tasks))  # whichever ends first
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
            if talk.asked:
                _print_trace_command(directory, talk.asked)


async def _enter_room(person: Person, localpart: str, *, is_declared: bool) -> str:
    ghost = ghost_of(localpart)
    room_id = await trial_room.find_room(person)
    if room_id is None:
        raise UnavailableError(
            f"there is no room {ROOM_ALIAS}", hint="give that address to a room with the agent"
        )
    await trial_room.wait_for_joins(person, room_id, [ghost])
    if not is_declared or not await person.joined(room_id, [ghost]):
        hint = f"invite {ghost} to {ROOM_ALIAS}" if is_declared else "say '!agents' to list them"
        raise UsageError(f"no agent {localpart} is in the room", hint=hint)
    # The request fails if the room has no such state, and so is not encrypted.
    with suppress(MatrixError):
        await person.state(room_id, "m.room.encryption")
        raise UsageError(f"{ROOM_ALIAS} is encrypted", hint="use a Matrix client")
    await person.sync()
    return room_id


async def _query_ledger(directory: Path, agent: str, query: str, *ids: str) -> dict[str, Any]:
    """Return one row, or nothing while PostgreSQL is unavailable."""
    with suppress(OSError, asyncpg.PostgresError, asyncpg.InterfaceError):
        connection = await asyncpg.connect(files.read_secret(directory / "database"))
        try:
            row = await connection.fetchrow(SQL[query], agent, *ids)
            return dict(row or {})
        finally:
            connection.terminate()
    return {}


async def _wait_for_outcome(talk: Conversation, ledger: Query, text: str) -> None:
    """Send the message, and let the ledger tell its reply from the bridge's other posts."""
    output = talk.output
    await talk.hold(text)
    while output.outcome == say_output.ANSWERED:
        read = partial(ledger, "outcome", talk.asked, talk.request, talk.post_id)
        row = await wait.until_async(read, LEDGER_TIMEOUT_S, "the bridge's ledger")
        kind = row["notice_kind"]
        if kind in HINT_KINDS:
            output.outcome = say_output.WAITING if row["has_job"] else say_output.NOT_SENT
            return
        # The reason of a job is committed before its last message is sent.
        is_open = kind is None and row["reason"] is None
        if not (row["has_job"] and (is_open or kind == NoticeKind.NEW)):
            output.outcome = row["reason"] or say_output.ANSWERED
            return
        output.parts.clear()
        await talk.listen()


async def _wait_for_silence(talk: Conversation, ledger: Query) -> None:
    """Return if the ledger shows that no reply will come, as after a `!stop` that worked."""
    while True:
        await wait.at(time.monotonic() + LEDGER_POLL_S)
        fate = await ledger("fate", talk.asked) if talk.asked else {}
        if fate.get("answered"):
            request, placeholder = fate["answered"]
            talk.follow(request, placeholder)
        elif fate.get("ended_silently"):
            talk.output.outcome = fate["reason"]
            talk.output.add("notice", NOTICES.get(fate["reason"], fate["reason"]), is_final=True)
            return
        elif fate.get("admitted") and not fate["has_job"] and not fate["has_notice"]:
            talk.output.outcome = say_output.ACCEPTED
            return


async def _say_through_gateway(
    given: argparse.Namespace, directory: Path | None, agent: str, output: Output
) -> None:
    def answer(question: str) -> str | None:
        return _answer(given.answer, question, output)

    try:
        await say_gateway.converse(given, directory, agent, output, answer)
    finally:
        if output.message_id:
            _print_trace_command(directory, output.message_id)


async def _say_in_inbox(
    given: argparse.Namespace, directory: Path, agent: str, output: Output
) -> None:
    """Add an entry as the operator, and read the outbox without consuming it."""
    if given.cancel:
        raise UsageError("--cancel needs `corral up --bridge`", hint="use `cowboy turns cancel`")
    topology = load_rendered()
    file = directory / topology["paths"]["config"] / agent / "sources.json"
    if not file.exists():
        raise UsageError(f"this deployment has no agent {agent}")
    config = files.read_config(file)
    source = next(iter(config["sources"].values()))
    runner = source["runner"]
    is_chat = runner["kind"] == "exec" and is_chat_agent(runner["command"], None)
    credential = directory / "credentials" / topology["identities"][OPERATOR]["credential"]
    socket = directory / topology["redis"]["socket"]
    async with client(socket, OPERATOR, files.read_secret(credential)) as server:
        text = given.text
        approval = b""
        while text is not None:
            if is_chat or runner["kind"] == "acp":
                say_commands.refuse_chat_command(text)
            entry = await _add_entry(server, source["stream"], text, approval)
            output.message_id = entry.decode()
            find = partial(_find_reply, server, source["outbox"], entry)
            try:
                reply = await wait.until_async(find, given.timeout_s, "a reply")
            except wait.WaitTimeoutError:
                _print_trace_command(directory, entry.decode())
                raise
            content = reply[b"content"].decode(errors="replace")
            asks = _show_reply(reply, content, output)
            if reply[b"slot"] == b"notice":
                _print_trace_command(directory, reply[b"turn_id"].decode())
            if approval and approval == reply.get(b"corral_approval"):
                given.answer = None  # it was neither yes nor no
            approval = reply.get(b"corral_approval", b"")
            text = _answer(given.answer, content, output) if asks else None


async def _add_entry(server: redis.asyncio.Redis, stream: str, text: str, approval: bytes) -> bytes:
    """Return the entry's id. `approval` names the approval request that the text answers."""
    fields: list[str | bytes] = ["content", os.fsencode(text), "sender", PERSON, "channel", "say"]
    if approval:
        fields += ["corral_approval", approval]
    entry: bytes = await command(server, "XADD", stream, "*", *fields)
    return entry


def _show_reply(reply: dict[bytes, bytes], content: str, output: Output) -> bool:
    """Show an outbox entry and its attachments. Return whether it is a question."""
    outcome = reply[b"outcome"].decode()
    asks = outcome == say_output.QUESTION
    output.outcome = say_output.ANSWERED if outcome == "completed" else outcome
    output.add(reply[b"slot"].decode(), content, is_final=not asks)
    for sent in attachments.decode(reply.get(attachments.FIELD.encode())):
        name = sent.name if sent.kind == "base64" else sent.body.decode()
        output.add("attachment", name, is_final=True)
    return asks


async def _find_reply(server: redis.asyncio.Redis, outbox: str, entry: bytes) -> dict[bytes, bytes]:
    """Return the fields of the entry's reply or notice. They are empty until there is one."""
    with suppress(redis.ConnectionError):  # Redis is restarting
        sent_ms = entry.partition(b"-")[0]  # an id begins with its time, and no reply is older
        for _, fields in await command(server, "XRANGE", outbox, sent_ms, "+"):
            if fields[b"in_reply_to"] == entry and fields[b"slot"] != b"progress":
                return dict(fields)
    return {}


def _parse(argv: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog=f"{hints.program()} say",
        description="Send a message to the agent of a running `corral up` and print the reply. "
        "On a NixOS host, root reaches the host's agents. "
        "The exit status is 1 after a failure notice.",
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("text", nargs="+", help="the message; - stands for standard input")
    add(
        "--dir",
        type=Path,
        help="default: the one that was started in this directory, or the service",
    )
    add("--agent", help="default: your own agent, the demo's, or a host's first")
    add("--answer", help="answer the agent's questions with this text")
    add("--cancel", action="store_true", help="cancel once the placeholder appears")
    add("--timeout-s", type=float, default=600.0, help="time to wait for a reply (default: 600)")
    add = parser.add_mutually_exclusive_group().add_argument
    add("--plain", action="store_true", help="print only the final reply")
    add("--json", action="store_true", help="print the outcome and the reply as JSON")
    # Before Python 3.13, intermixed parsing loses `--`.
    given = parser.parse_args(argv) if "--" in argv else parser.parse_intermixed_args(argv)
    if "-" in (*given.text, given.answer):
        piped = sys.stdin.buffer.read().decode(errors="replace")
        given.text = [piped if word == "-" else word for word in given.text]
        if given.answer == "-":
            given.answer = piped.strip()
    given.text = " ".join(given.text)
    if not given.text.strip():
        parser.error("the message is empty")
    return given


def main(argv: Sequence[str]) -> int:
    try:
        given = _parse(argv)
    except SystemExit as error:
        return 64 if error.code else 0
    if given.json:
        output = Output("json")
    elif given.plain:
        output = Output("plain")
    else:
        output = Output("events")
    try:
        if not given.dir and lookup.list_unnamed():  # Ctrl-C cannot end a question in a thread
            given.dir = lookup.find_deployment(None)
        asyncio.run(say(given, output))
    except (CorralError, OSError, aiohttp.ClientError, redis.RedisError) as error:
        failure = error if isinstance(error, CorralError) else UnavailableError(str(error))
        print(f"say: {failure}", file=sys.stderr)
        if given.json:
            print(json.dumps({"ok": False, "id": output.message_id, "error": failure.as_dict()}))
        return failure.exit_code
    except KeyboardInterrupt:
        return 130
    is_canceled = given.cancel and output.outcome in (Reason.CANCELED, Reason.TASK_CANCELED)
    ok = is_canceled or output.outcome in say_output.SUCCESSES
    output.finish(ok=ok)
    return 0 if ok else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
