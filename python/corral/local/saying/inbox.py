"""`corral say` for a deployment with neither bridge nor gateway: write to the agent's inbox."""

import argparse
import os
from contextlib import suppress
from functools import partial
from pathlib import Path

import redis
import redis.asyncio

from corral.core import files
from corral.core.errors import UsageError
from corral.core.wire import attachments
from corral.local.saying import commands
from corral.local.saying import output as say_output
from corral.local.saying.output import Output, choose_answer, print_trace_command
from corral.local.servers import wait
from corral.local.servers.redis_client import client, command
from corral.local.stack.bridge import PERSON
from corral.local.stack.operator_env import OPERATOR
from corral.local.stack.topology import load_rendered
from corral.runner.vendors.system_prompt import is_chat_agent


async def say_in_inbox(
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
                commands.refuse_chat_command(text)
            entry = await _add_entry(server, source["stream"], text, approval)
            output.message_id = entry.decode()
            find = partial(_find_reply, server, source["outbox"], entry)
            try:
                reply = await wait.until_async(find, given.timeout_s, "a reply")
            except wait.WaitTimeoutError:
                print_trace_command(directory, entry.decode())
                raise
            content = reply[b"content"].decode(errors="replace")
            asks = _show_reply(reply, content, output)
            if reply[b"slot"] == b"notice":
                print_trace_command(directory, reply[b"turn_id"].decode())
            if approval and approval == reply.get(b"corral_approval"):
                given.answer = None  # it was neither yes nor no
            approval = reply.get(b"corral_approval", b"")
            text = choose_answer(given.answer, content, output) if asks else None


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
