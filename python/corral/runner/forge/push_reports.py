"""End a conversation's messages with a line about the pushes since its previous one.

In a project with a token, every reply with the agent's text has the line, so that the text cannot
pass for it.

A message claims a part of the journal under its turn's id, before it is sent. Whatever is sent
under that id after a kill gets the same part, and no other message does.

The notice of a stop does not wait for the forge. It reports what the journal proves. If only the
forge knows a result, the notice leaves all its pushes to a later message, where there can be one.
"""

import contextlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from corral.core.crashpoints import crashpoint, register
from corral.core.failures.kinds import Kind
from corral.core.text import join_paragraphs
from corral.core.wire import push_line
from corral.core.wire.costs import TaskCost
from corral.runner.forge import conversations
from corral.runner.forge.records import journal
from corral.runner.forge.reporting import issue_results, push_texts
from corral.runner.forge.reporting.lookups import Lookups
from corral.runner.forge.statuses.status import Status
from corral.runner.projects.lineage import read_lineage
from corral.runner.projects.repositories.git import Git
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.protocol.messages import REPLY_OUTCOMES, RunOutcome, RunResult
from corral.runner.protocol.plan import AcpPlan
from corral.runner.replies.markdown import close_fence
from corral.runner.replies.outcome import add_facts
from corral.runner.replies.quiet import is_quiet_word
from corral.runner.spending.texts import format_estimate
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

CLAIMED: Final = register("forge.report.claimed", "a message has its pushes, and is not sent")
CLAIMS_MAX: Final = 16


Listener = Callable[[Channel, RunResult, Sequence[journal.Entry], Mapping[str, Status]], None]


class PushReports:
    """Ends each message to a chat with a line on what the agent has pushed since the last one.

    `on_message` is called before each message is sent, with the logged pushes that the message
    reports and the status of their branches. `on_cost` then gets the total of its task.
    """

    def __init__(self, agent: str, plan: AcpPlan, channels: Path, git: Git) -> None:
        self.on_message: Listener = lambda *_: None
        self.on_cost: Callable[[Channel, TaskCost], None] = lambda *_: None
        self._agent = agent
        self._plan = plan
        self._lookups = Lookups(git)
        conversations.share_journals(agent, channels)

    def has_news(self, channel: Channel) -> bool:
        """Whether the conversation has logged pushes or pull requests that no message reported."""
        start = _find_claimed_end(channel.read_record(records.FORGE_CLAIMS))
        entries, _ = journal.read_entries(channel.locate_record(records.FORGE_JOURNAL), start)
        return bool(entries)

    async def add_line(
        self,
        channel: Channel,
        turn: str,
        result: RunResult,
        *,
        is_from_corral: bool = False,
        is_stop: bool = False,
    ) -> RunResult:
        """Return a turn's result with the line that reports its conversation's pushes.

        `is_from_corral` means that Corral wrote the whole reply, which then gets the line only for
        a new push. If the conversation has never pushed, the server is not asked, so this does not
        wait. With `is_stop`, it is asked only about a result that the journal lacks.
        """
        if "is_cost_report" in result.facts:  # no chat shows it
            self._record_cost(channel, result)
            return result
        route = self._find_route(channel)
        statuses: dict[str, Status] = {}
        needs_line = _is_imitated(result) or (_ends_with_text(result) and not is_from_corral)
        line = push_texts.Line()
        if entries := _claim_entries(channel, turn):
            if is_stop and not push_texts.has_unknown_result(entries):
                line = push_texts.describe_entries(entries, None)
            else:
                branches = push_texts.list_branches(entries)[: push_texts.BRANCHES_SHOWN_MAX]
                statuses = await self._ask(route, branches)
                line = push_texts.describe_entries(entries, statuses)
            if result.failure.safe_stop_ms:  # an outage's later notices are shown only then
                result = add_facts(result, made_progress=True)
        elif route and needs_line:
            if not is_stop:
                statuses = await self._ask(route, self._lookups.list_current(route))
            line = push_texts.describe_standing(statuses)
        return self._complete(channel, result, line, entries, statuses)

    def postpone_line(self, channel: Channel, turn: str, result: RunResult) -> RunResult | None:
        """Return a stopped turn's result without its pushes, if the forge must be asked first.

        The caller then sends a further message, which gets them. Otherwise return None.
        """
        if not push_texts.has_unknown_result(_claim_entries(channel, turn)):
            return None
        if not _release_claim(channel, turn):
            return None
        line = push_texts.Line()
        if _is_imitated(result) or _ends_with_text(result):
            line = push_texts.Line(push_line.POSTPONED)
        return self._complete(channel, result, line, [], {})

    def _complete(
        self,
        channel: Channel,
        result: RunResult,
        line: push_texts.Line,
        entries: Sequence[journal.Entry],
        statuses: Mapping[str, Status],
    ) -> RunResult:
        """Tell the listeners of the message, and add the line with its closing sentences."""
        self.on_message(channel, result, entries, statuses)
        cost = self._record_cost(channel, result)
        result = issue_results.add_result(channel, result, statuses)
        if line.is_empty:
            return result
        if cost is not None and result.failure.kind != Kind.TASK_CAP:  # whose notice has it
            estimate = format_estimate(
                cost.amount, has_unpriced=cost.has_unpriced, is_guess=cost.is_guess
            )
            line = line.add_closing(f"Task cost: {estimate}.")
        if _is_imitated(result):
            line = line.add_closing(push_line.IMITATED)
        return _append_line(result, line.format())

    def _record_cost(self, channel: Channel, result: RunResult) -> TaskCost | None:
        """Pass on and return the total of the result's task, unless it is in another currency."""
        currency = channel.read_record(records.USAGE).get("currency", "USD")
        if result.task_cost is None or currency != "USD":
            return None
        self.on_cost(channel, result.task_cost)
        return result.task_cost

    def _find_route(self, channel: Channel) -> ForgeRoute | None:
        """Return the conversation's repository, token and branch, or None without a forge."""
        project = channel.read_record(records.PROJECT).get("name", "")
        if project not in self._plan.forges:
            return None
        branch = read_lineage(channel).read_holding(project).branch
        return conversations.build_route(self._plan.forges[project], self._agent, channel, branch)

    async def _ask(self, route: ForgeRoute | None, branches: Sequence[str]) -> dict[str, Status]:
        """Ask the forge for the branches' status and checks. Without a route, return nothing."""
        if route is None:
            return {}
        return await self._lookups.ask(route, branches, wants_checks=True)


def _is_imitated(result: RunResult) -> bool:
    return push_line.has_imitation(result.reply + b"\n" + result.work)


def _ends_with_text(result: RunResult) -> bool:
    """Whether the chat will get a message that ends with the result's reply."""
    if result.outcome not in (RunOutcome.COMPLETED, RunOutcome.FAILED):
        return False
    text = result.reply.decode(errors="replace").strip()
    return bool(text) and not is_quiet_word(text)


def _append_line(result: RunResult, line: str) -> RunResult:
    """Put the line at the end of a reply, or among the facts of a notice."""
    text = close_fence(result.reply.decode(errors="replace").rstrip())
    if result.outcome not in REPLY_OUTCOMES:
        return add_facts(replace(result, reply=text.encode()), pushes=line)
    if is_quiet_word(text):
        text = ""
    return replace(result, reply=join_paragraphs(text, line).encode())


def _claim_entries(channel: Channel, turn: str) -> list[journal.Entry]:
    """Return the logged pushes that this turn's message reports, and store that it does."""
    claims = channel.read_record(records.FORGE_CLAIMS)
    claimed = _find_claimed_end(claims)
    start, end = claims.get(turn, (claimed, claimed))
    path = channel.locate_record(records.FORGE_JOURNAL)
    if end < claimed:  # a later message has the rest
        return journal.read_entries(path, start, end)[0]
    entries, end = journal.read_entries(path, start)
    if entries:
        _store_claims(channel, claims | {turn: (start, end)})
        crashpoint(CLAIMED)
    return entries


def _release_claim(channel: Channel, turn: str) -> bool:
    """Let the next message report this turn's pushes. Return False if one has passed them."""
    claims = channel.read_record(records.FORGE_CLAIMS)
    _, end = claims.pop(turn, (0, 0))
    if 0 < end < _find_claimed_end(claims):
        return False
    _store_claims(channel, claims)
    return True


def _find_claimed_end(claims: records.Claims) -> int:
    """Return the byte offset in the journal up to which messages have reported it."""
    return max((end for _, end in claims.values()), default=0)


def _store_claims(channel: Channel, claims: records.Claims) -> None:
    """Store which part of the journal each recent turn reports. A failed write is ignored."""
    newest = dict(list(claims.items())[-CLAIMS_MAX:])
    with contextlib.suppress(OSError):  # on a full disk, the line is repeated
        channel.write_record(records.FORGE_CLAIMS, newest, flush=True)
