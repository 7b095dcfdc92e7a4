"""End a conversation's messages with a line about the pushes since its previous one.

In a project with a token, every reply has the line, so that the agent's text cannot pass for it.
A message claims a part of the journal under its turn's id, before it is sent. Whatever is sent
under that id after a kill gets the same part, and no other message does.
"""

import contextlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from corral.core.crashpoints import crashpoint, register
from corral.core.text import join_paragraphs
from corral.core.wire import push_line
from corral.runner.forge import conversations, journal, push_texts
from corral.runner.forge.lookups import Lookups
from corral.runner.forge.push_texts import Finding
from corral.runner.projects.git import Git
from corral.runner.projects.lineage import read_lineage
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.protocol.messages import REPLY_OUTCOMES, RunOutcome, RunResult
from corral.runner.protocol.plan import AcpPlan
from corral.runner.replies.markdown import close_fence
from corral.runner.replies.outcome import add_facts
from corral.runner.replies.quiet import is_quiet_word
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

CLAIMED: Final = register("forge.report.claimed", "a message has its pushes, and is not sent")
CLAIMS_MAX: Final = 16


Listener = Callable[[Channel, RunResult, Sequence[journal.Entry], Mapping[str, Finding]], None]


class PushReports:
    """The lines of one source's conversations. `on_message` learns of each, before it is sent."""

    def __init__(self, agent: str, plan: AcpPlan, channels: Path, git: Git) -> None:
        self.on_message: Listener = lambda *_: None
        self._agent = agent
        self._plan = plan
        self._lookups = Lookups(git)
        conversations.share_journals(agent, channels)

    def has_news(self, channel: Channel) -> bool:
        """Whether the journal has entries that no message has claimed."""
        start = _find_end(_read_claims(channel))
        entries, _ = journal.read_entries(channel.locate_record(records.FORGE_JOURNAL), start)
        return bool(entries)

    async def add_line(self, channel: Channel, turn: str, result: RunResult) -> RunResult:
        """Return the result with its line. If the conversation never pushed, this does not wait."""
        route = self._find_route(channel)
        is_imitated = push_line.has_imitation(result.reply + b"\n" + result.work)
        findings: dict[str, Finding] = {}
        news = ""
        if entries := _claim_entries(channel, turn):
            findings = await self._ask(route, _list_questions(entries))
            news = push_texts.describe_entries(entries, findings)
            if result.failure.safe_stop_ms:  # an outage's later notices are shown only then
                result = add_facts(result, made_progress=True)
        elif route and (is_imitated or _ends_with_agents_text(result)):
            questions = dict.fromkeys(self._lookups.list_current(route), ())
            findings = await self._ask(route, questions)
            news = push_texts.describe_standing(findings)
        self.on_message(channel, result, entries, findings)
        if not news:
            return result
        if is_imitated:
            news = f"{news} {push_line.IMITATED}"
        return _append_line(result, f"{push_line.LABEL} {news}")

    def release_claim(self, channel: Channel, turn: str) -> None:
        """Leave the entries to the next message, because this one may not be shown."""
        claims = _read_claims(channel)
        if claims.pop(turn, None):
            _store_claims(channel, claims)

    def _find_route(self, channel: Channel) -> ForgeRoute | None:
        project = str(channel.read_record(records.PROJECT).get("name"))
        if project not in self._plan.forges:
            return None
        branch = read_lineage(channel).read_holding(project).branch
        return conversations.build_route(self._plan.forges[project], self._agent, channel, branch)

    async def _ask(
        self, route: ForgeRoute | None, questions: Mapping[str, Sequence[str]]
    ) -> dict[str, Finding]:
        return await self._lookups.ask(route, questions, wants_checks=True) if route else {}


def _ends_with_agents_text(result: RunResult) -> bool:
    """Whether a message is posted whose last line the agent could choose."""
    if result.outcome not in (RunOutcome.COMPLETED, RunOutcome.FAILED):
        return False
    text = result.reply.decode(errors="replace").strip()
    return bool(text) and not is_quiet_word(text)


def _list_questions(entries: Sequence[journal.Entry]) -> dict[str, list[str]]:
    """Return the branches that a line shows, each with the commits that its pushes replaced."""
    branches = push_texts.list_branches(entries)[: push_texts.BRANCHES_SHOWN_MAX]
    questions: dict[str, list[str]] = {branch: [] for branch in branches}
    for entry in entries:
        if entry.step is journal.Step.REPLACING and entry.branch in questions:
            questions[entry.branch].append(entry.commit)
    return questions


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
