"""End a conversation's messages with a line about the pushes since its previous one.

A message claims a part of the journal under its turn's id, before it is sent. Whatever is sent
under that id after a kill gets the same part, and no other message does.
"""

import asyncio
import contextlib
import json
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from corral.core import logs
from corral.core.crashpoints import crashpoint, register
from corral.core.text import join_paragraphs
from corral.core.wire import push_line
from corral.runner.forge import journal, push_texts
from corral.runner.forge.push_texts import Finding
from corral.runner.projects.git import CommandError, Git
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.protocol.messages import REPLY_OUTCOMES, RunResult
from corral.runner.protocol.plan import AcpPlan
from corral.runner.python_command import build_python_command
from corral.runner.replies.markdown import close_fence
from corral.runner.replies.outcome import add_facts
from corral.runner.replies.quiet import is_quiet_word
from corral.runner.sandbox.confinement import OUTSIDE
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

CLAIMED: Final = register("forge.report.claimed", "a message has its pushes, and is not sent")
LOOKUP_TIMEOUT_S = 15.0  # well below the bridge's wait for a stop
CLAIMS_MAX: Final = 16

_log = logs.get("cowboy.runner")


class PushReports:
    """The lines of one source's conversations."""

    def __init__(self, plan: AcpPlan, git: Git) -> None:
        self._plan = plan
        self._git = git

    def has_news(self, channel: Channel) -> bool:
        """Whether the journal has entries that no message has claimed."""
        start = _find_end(_read_claims(channel))
        entries, _ = journal.read_entries(channel.locate_record(records.FORGE_JOURNAL), start)
        return bool(entries)

    async def add_line(self, channel: Channel, turn: str, result: RunResult) -> RunResult:
        """Return the result with its line. Without a push, this does not wait."""
        route = self._plan.forges.get(str(channel.read_record(records.PROJECT).get("name")))
        news = ""
        if entries := _claim_entries(channel, turn):
            branches = push_texts.list_branches(entries)[: push_texts.BRANCHES_SHOWN_MAX]
            findings = await self._ask_server(route, branches) if route and branches else {}
            news = push_texts.describe_entries(entries, findings)
            if result.failure.safe_stop_ms:  # an outage's later notices are shown only then
                result = add_facts(result, made_progress=True)
        if route and push_line.has_imitation(result.reply + b"\n" + result.work):
            news = f"{news or 'No new push.'} {push_line.IMITATED}"
        return _append_line(result, f"{push_line.LABEL} {news}") if news else result

    def release_claim(self, channel: Channel, turn: str) -> None:
        """Leave the entries to the next message, because this one may not be shown."""
        claims = _read_claims(channel)
        if claims.pop(turn, None):
            _store_claims(channel, claims)

    async def _ask_server(self, route: ForgeRoute, branches: Sequence[str]) -> dict[str, Finding]:
        """A child asks, because the runner has neither TLS nor threads."""
        command = build_python_command(f"{__package__}.lookup_main")
        question = json.dumps([route, branches]).encode()
        try:
            async with asyncio.timeout(LOOKUP_TIMEOUT_S):
                output = await self._git.read_output(command, {}, OUTSIDE, question)
            return {branch: Finding(*found) for branch, found in json.loads(output).items()}
        except (CommandError, OSError, ValueError) as error:
            _log.warning("forge_not_asked", error=type(error).__name__)
            return {}


def _append_line(result: RunResult, line: str) -> RunResult:
    text = close_fence(result.reply.decode(errors="replace").rstrip())
    if result.outcome not in REPLY_OUTCOMES:
        return add_facts(replace(result, reply=text.encode()), pushes=line)
    if is_quiet_word(text):
        text = ""
    return replace(result, reply=join_paragraphs(text, line).encode())


def _claim_entries(channel: Channel, turn: str) -> list[journal.Entry]:
    claims = _read_claims(channel)
    claimed = _find_end(claims)
    start, end = claims.get(turn, (claimed, claimed))
    path = channel.locate_record(records.FORGE_JOURNAL)
    if end < claimed:  # a later message has the rest
        return journal.read_entries(path, start, end)[0]
    entries, end = journal.read_entries(path, start)
    if entries:
        _store_claims(channel, claims | {turn: (start, end)})
        crashpoint(CLAIMED)
    return entries


def _find_end(claims: records.Claims) -> int:
    return max((end for _, end in claims.values()), default=0)


def _read_claims(channel: Channel) -> records.Claims:
    claims = {}
    for turn, offsets in channel.read_record(records.FORGE_CLAIMS).items():
        match offsets:
            case [int(start), int(end)]:
                claims[turn] = (start, end)
    return claims


def _store_claims(channel: Channel, claims: records.Claims) -> None:
    newest = dict(list(claims.items())[-CLAIMS_MAX:])
    with contextlib.suppress(OSError):  # on a full disk, the line is repeated
        channel.write_record(records.FORGE_CLAIMS, newest, flush=True)
