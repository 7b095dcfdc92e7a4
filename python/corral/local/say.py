"""`corral say TEXT`: send a message to the agent of a `corral up` and print the reply."""

import argparse
import asyncio
import json
import os
import shlex
import signal
import sys
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import aiohttp
import redis
import redis.asyncio

from corral.bridge.matrix.messages import CONTINUED, HOW_TO_ANSWER, PARTIAL, PLACEHOLDER, SEPARATE
from corral.core import files
from corral.core.errors import CorralError, UnavailableError, UsageError
from corral.core.text import has_control, printable
from corral.cowboy import attachments
from corral.local import hints
from corral.local.servers import wait
from corral.local.servers.matrix_client import Event, Person, replies_to, shown
from corral.local.servers.ports import LOOPBACK
from corral.local.servers.redis_client import client, command
from corral.local.stack import lifecycle, location
from corral.local.stack.bridge import AGENT_NAME, PERSON, SERVER_NAME, START_TIMEOUT_S
from corral.local.stack.operator_env import OPERATOR
from corral.local.stack.topology import load_rendered

ROOM_ALIAS = f"#{AGENT_NAME}-{PERSON}:{SERVER_NAME}"
STARTING_S = 5.0  # time for a `corral up` that has just started to take its lock
QUESTION = "dev.corral.question"
FILE_TYPES = ("m.file", "m.image", "m.audio", "m.video")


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

    @property
    def ghost(self) -> str:
        return f"@{self.agent}:{self.server_name}"

    async def hold(self, text: str) -> str:
        """Send the mention, print each related event, and return the last text."""
        content = {"msgtype": "m.text", "body": f"@{self.agent} {text}", SEPARATE: True}
        mention = {"m.mentions": {"user_ids": [self.ghost]}}
        asked = await self.person.send(self.room_id, content | mention)
        self.asked = asked
        ours, printed = {asked}, set[str]()
        while True:
            event = await self._next(ours, printed)
            printed.add(event["event_id"])
            ours.add(event["event_id"])
            body = shown(event)
            is_file = event["content"].get("msgtype") in FILE_TYPES
            _print("attachment" if is_file else label(event), body)
            if body == PLACEHOLDER:
                if self.cancel:
                    await self.person.react(self.room_id, event["event_id"], "\N{CROSS MARK}")
            elif _is_question(event):
                answer = _answer(self.answer)
                if answer is None:
                    return body
                await self.person.say(
                    self.room_id, answer, reply_to=event["event_id"], thread=_thread_root(event)
                )
            elif label(event) != "thread" and not event["content"].keys() & {PARTIAL, CONTINUED}:
                return body

    async def _next(self, ours: set[str], printed: set[str]) -> Event:
        """Wait for the agent's next event that relates to one in `ours`."""

        def wanted(event: Event) -> bool:
            fresh = event["sender"] == self.ghost and event["event_id"] not in printed
            return fresh and event["type"] != "m.reaction" and bool(related(event) & ours)

        return await self.person.until(self.room_id, wanted, "an answer", self.timeout_s)


def related(event: Event) -> set[str]:
    """Return the ids of the events that this one relates to."""
    relation = event.get("content", {}).get("m.relates_to", {})
    return {event_id for event_id in (relation.get("event_id"), replies_to(event)) if event_id}


def _is_question(event: Event) -> bool:
    """Release 0.3 and earlier marked a question only by its closing words."""
    return event["content"].get(QUESTION) is True or shown(event).endswith(HOW_TO_ANSWER)


def _thread_root(event: Event) -> str | None:
    return event["content"]["m.relates_to"]["event_id"] if label(event) == "thread" else None


def label(event: Event) -> str:
    kind = event["content"]["m.relates_to"].get("rel_type")
    return {"m.replace": "edit", "m.thread": "thread"}.get(str(kind), "reply")


def _print(kind: str, text: str) -> None:
    lines = [
        printable(splitline) if has_control(splitline) else splitline
        for splitline in text.expandtabs().splitlines()
    ]
    print(f"{kind}: " + "\n".join(lines), flush=True)


def _answer(given: str | None) -> str | None:
    """Return the answer to a question: `--answer`, or a line typed at the terminal."""
    if given is None and sys.stdin.isatty() and sys.stdout.isatty():
        print("> ", end="", flush=True)
        previous = signal.signal(signal.SIGINT, signal.default_int_handler)
        try:
            return sys.stdin.readline().strip() or None
        finally:
            signal.signal(signal.SIGINT, previous)
    return given


def _print_trace_command(directory: Path, message_id: str) -> None:
    arguments = shlex.join(["--dir", str(directory), message_id])
    print(f"details: {hints.program()} trace {arguments}", file=sys.stderr)


async def say(given: argparse.Namespace) -> None:
    """Wait until the deployment is ready, then use its Matrix room if it has one."""
    directory = await _find_deployment(given.dir)
    facts, default = directory / "facts.json", AGENT_NAME
    if not _started_by_a_program(directory):
        default = await wait.until_true(
            lambda: lifecycle.default_agent(directory), START_TIMEOUT_S, "`corral up` to be ready"
        )
    send = _say_in_room if facts.exists() else _say_in_inbox
    try:
        await send(given, directory, given.agent or default)
    except wait.WaitTimeoutError:
        raise wait.WaitTimeoutError(
            f"no reply within {given.timeout_s:g} s (--timeout-s)",
            hint="the message is still being processed: trace it instead of resending it",
        ) from None


async def _find_deployment(chosen: Path | None) -> Path:
    places = [chosen] if chosen else location.candidates(location.BRIDGE, location.UP)

    def running() -> list[Path]:
        return [
            place for place in places if lifecycle.running(place) or _started_by_a_program(place)
        ]

    with suppress(wait.WaitTimeoutError):
        places = await wait.until_true(running, STARTING_S, "`corral up` to start")
    return places[0]


def _started_by_a_program(directory: Path) -> bool:
    """A BridgeStack that a program started has no lock file."""
    return (directory / "facts.json").exists() and not (directory / lifecycle.LOCK_FILE).exists()


async def _say_in_room(given: argparse.Namespace, directory: Path, agent: str) -> None:
    facts = json.loads((directory / "facts.json").read_bytes())
    async with Person(f"http://{LOOPBACK}:{facts['synapse_port']}", PERSON) as person:
        await person.login(facts["password"])
        await person.sync()
        alias = ROOM_ALIAS.replace("#", "%23")
        room_id = (await person.call("GET", f"/directory/room/{alias}"))["room_id"]
        talk = Conversation(person, room_id, given.answer, given.cancel, given.timeout_s, agent)
        if not await person.joined(room_id, [talk.ghost]):
            raise UsageError(f"no agent {agent} is in the room", hint="say '!agents' to list them")
        try:
            await talk.hold(given.text)
        finally:
            if talk.asked:
                _print_trace_command(directory, talk.asked)


async def _say_in_inbox(given: argparse.Namespace, directory: Path, agent: str) -> None:
    """Add an entry as the operator, and read the outbox without consuming it."""
    if given.cancel:
        raise UsageError("--cancel needs `corral up --bridge`", hint="use `cowboy turns cancel`")
    topology = load_rendered()
    file = directory / topology["paths"]["config"] / agent / "sources.json"
    if not file.exists():
        raise UsageError(f"this deployment has no agent {agent}")
    config = files.read_config(file)
    source = next(iter(config["sources"].values()))
    credential = directory / "credentials" / topology["identities"][OPERATOR]["credential"]
    socket = directory / topology["redis"]["socket"]
    async with client(socket, OPERATOR, files.read_secret(credential)) as server:
        text, approval = given.text, b""
        while text is not None:
            fields: list[str | bytes] = [
                "content",
                os.fsencode(text),
                "sender",
                PERSON,
                "channel",
                "say",
            ]
            fields += ["corral_approval", approval] if approval else []
            entry = await command(server, "XADD", source["stream"], "*", *fields)
            find = partial(_find_reply, server, source["outbox"], entry)
            try:
                reply = await wait.until_async(find, given.timeout_s, "a reply")
            except wait.WaitTimeoutError:
                _print_trace_command(directory, entry.decode())
                raise
            _print(reply[b"slot"].decode(), reply[b"content"].decode(errors="replace"))
            for sent in attachments.decode(reply.get(attachments.FIELD.encode())):
                _print("attachment", sent.name if sent.kind == "base64" else sent.body.decode())
            if reply[b"slot"] == b"notice":
                _print_trace_command(directory, reply[b"turn_id"].decode())
            if approval and approval == reply.get(b"corral_approval"):
                given.answer = None  # it was neither yes nor no
            approval = reply.get(b"corral_approval", b"")
            text = _answer(given.answer) if reply[b"outcome"] == b"input_required" else None


async def _find_reply(server: redis.asyncio.Redis, outbox: str, entry: bytes) -> dict[bytes, bytes]:
    with suppress(redis.ConnectionError):  # Redis is restarting
        for _, fields in await command(server, "XRANGE", outbox, entry.partition(b"-")[0], "+"):
            if fields[b"in_reply_to"] == entry and fields[b"slot"] != b"progress":
                return dict(fields)
    return {}


def main(argv: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(
        prog=f"{hints.program()} say",
        description="Send a message to the agent of a running `corral up` and print the reply.",
        allow_abbrev=False,
    )
    parser.add_argument("text", nargs="+", help="the message; - reads standard input")
    parser.add_argument(
        "--dir", type=Path, help="default: the one that was started in this directory"
    )
    parser.add_argument("--agent", help="default: your own agent, or the demo's")
    parser.add_argument("--answer", help="answer the agent's questions with this text")
    parser.add_argument("--cancel", action="store_true", help="cancel once the placeholder appears")
    parser.add_argument(
        "--timeout-s",
        type=float,
        default=600.0,
        help="time to wait for a reply (default: %(default)g)",
    )
    try:
        given = parser.parse_args(argv)
        given.text = " ".join(given.text)
        if given.text == "-":
            given.text = sys.stdin.buffer.read().decode(errors="replace")
        if not given.text.strip():
            parser.error("the message is empty")
    except SystemExit as error:
        return 64 if error.code else 0
    try:
        asyncio.run(say(given))
    except (CorralError, OSError, aiohttp.ClientError, redis.RedisError) as error:
        print(f"say: {error}", file=sys.stderr)
        return getattr(error, "exit_code", UnavailableError.exit_code)
    except KeyboardInterrupt:
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
