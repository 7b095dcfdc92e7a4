"""`corral say` for a deployment with a bridge: mention the agent in the trial room.

The bridge's ledger tells whether a post is the reply, and whether a reply will come at all.
"""

import argparse
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import asyncpg

from corral.bridge.incoming import NoticeKind
from corral.bridge.matrix.messages import (
    NOTICES,
)
from corral.core import files
from corral.core.errors import UnavailableError, UsageError
from corral.core.sqlfiles import load_sql
from corral.local.saying import output as say_output
from corral.local.saying.conversation import Conversation
from corral.local.saying.output import Output, print_trace_command
from corral.local.servers import wait
from corral.local.servers.matrix_client import MatrixError, Person
from corral.local.stack import trial_room
from corral.local.stack.bridge import AGENT_NAME, PERSON, SERVER_NAME, ghost_of

ROOM_ALIAS = f"#{AGENT_NAME}-{PERSON}:{SERVER_NAME}"
LEDGER_POLL_S = 1.0
LEDGER_TIMEOUT_S = 60.0
SQL = load_sql("corral.local", "sql/say.sql")
Query = Callable[..., Awaitable[dict[str, Any]]]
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


async def say_in_room(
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
        try:
            await wait.run_until_first(
                _wait_for_outcome(talk, ledger, given.text), _wait_for_silence(talk, ledger)
            )
        finally:
            if talk.asked:
                print_trace_command(directory, talk.asked)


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
