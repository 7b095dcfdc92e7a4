"""Answer the bridge's query about issues, and set up and start an issue task's conversation.

The bridge keeps the tasks. The runner only remembers which conversations have worked on an issue,
because their journals lead to its pull requests.
"""

import contextlib
import os
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple

from corral.core.text import join_paragraphs
from corral.core.wire.issue_looks import LookQuery
from corral.core.wire.issues import (
    NAMES_MAX,
    Assignment,
    Entry,
    IssueState,
    Obstacle,
    OtherProject,
    PauseCause,
    PullLink,
    Report,
    Result,
    describe_assignees,
)
from corral.core.wire.run_facts import RunFacts
from corral.runner.forge.child_calls import ask_forge
from corral.runner.forge.child_messages import IssueQuery
from corral.runner.forge.conversations import SHARED_HOME, read_home
from corral.runner.forge.records import hand_overs, journal, outcomes
from corral.runner.forge.records.journal import Step
from corral.runner.forge.setup.identity import find_route, identify_repository
from corral.runner.issues import texts
from corral.runner.issues.check_hints import CheckHint
from corral.runner.issues.facts import IssueFacts, find_obstacle
from corral.runner.projects.checkouts import Checkouts
from corral.runner.projects.repositories.git import Git
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.protocol.messages import PrepareRequest, RunOutcome, RunResult
from corral.runner.protocol.plan import AcpPlan
from corral.runner.storage import records
from corral.runner.storage.directories import Channel, RecordSet

FORGE_TIMEOUT_S = 14.0  # with the child's start, below the bridge's wait for a report
SESSIONS_MAX: Final = 8  # remembered for each issue
BRANCHES_MAX: Final = 4  # of each of those
_CHILD: Final = f"{__package__}.lookup_main"

type PollBlockers = Callable[[ForgeRoute, Sequence[int]], Awaitable[Mapping[int, IssueFacts]]]


class Start(NamedTuple):
    """What to do with a request: send `prompt` to the agent, unless there is a `refusal`."""

    prompt: bytes = b""
    refusal: RunResult | None = None
    note: str = ""  # for the reply


class IssueTasks:
    """The issue tasks of one source."""

    def __init__(
        self,
        agent: str,
        plan: AcpPlan,
        channels: Path,
        git: Git,
        on_unlabelled: Callable[[str, int], None],
    ) -> None:
        self._agent = agent
        self._plan = plan
        self._channels = channels
        self._git = git
        self._on_unlabelled = on_unlabelled  # gets the project and the issue's number

    async def report(
        self, chat: Channel, project: str, home: str, numbers: Sequence[int]
    ) -> Report:
        """Return what a chat with this home may learn about these issues of a project."""
        report = await self._report_issues(project, home, numbers)
        others = tuple(
            OtherProject(name=name, url=_locate_repository(route))
            for name, route in self._plan.forges.items()
            if name != project and route["token"]
        )
        refused = tuple(chat.read_record(records.REFUSED_CHOICES))
        return replace(report, others=others, refused_choices=refused)

    async def _report_issues(self, project: str, home: str, numbers: Sequence[int]) -> Report:
        home = home or SHARED_HOME
        route = self._plan.forges.get(project)
        if not project:
            return Report(refusal=texts.NO_PROJECT)
        if route is None or not route["token"]:
            return Report(project=project, refusal=texts.NO_FORGE.format(project=project))
        if self._plan.checkouts_max < 2:
            return Report(project=project, refusal=texts.ONE_CLONE)
        repository = identify_repository(route)
        has_comments = bool(self._plan.projects[project].get("forge_comments"))
        route = {**route, "has_comments": has_comments}
        branches = {number: self._map_branches(repository, number) for number in numbers}
        found = await self._ask(route, branches)
        entries = []
        for number, facts in zip(branches, found, strict=True):
            own = [branch for branch, its_home in branches[number].items() if its_home == home]
            entries.append(_describe_issue(number, facts, own))
        refusal = ""
        if found and all(facts.state == IssueState.UNKNOWN for facts in found):
            refusal = texts.format_unreadable(found[0].error)
        has_check = bool(self._plan.projects[project].get("check"))
        return Report(
            project=project,
            repository=repository,
            url=_locate_repository(route),
            entries=tuple(entries),
            refusal=refusal,
            forge_time_s=max((facts.forge_time_s for facts in found), default=0),
            has_comments=has_comments,
            suggests_check=not has_check and self._open_hint(project).claim(entries),
        )

    async def look(self, query: LookQuery, poll: PollBlockers, checkouts: Checkouts) -> Report:
        """Return what the forge says about some issues. A refusal will not pass by itself."""
        route = find_route(self._plan, query.project, query.repository)
        if route is None or not route["token"]:
            return Report(refusal=texts.NO_FORGE.format(project=query.project))
        numbers = list(query.issues)
        if query.is_poll:
            await self._remove_stale_clones(query, checkouts)
            found = await poll(route, numbers)
        else:
            no_branches: dict[int, dict[str, str]] = {number: {} for number in numbers}
            facts = await self._ask(route, no_branches, other_pulls=query.issues)
            found = dict(zip(numbers, facts, strict=True))
        if refused := [one.error for one in found.values() if one.is_token_refused]:
            return Report(refusal=texts.format_unreadable(refused[0]))
        return Report(entries=tuple(_describe_issue(*item, ()) for item in found.items()))

    async def _remove_stale_clones(self, query: LookQuery, checkouts: Checkouts) -> None:
        """A start from before a task was blocked may have left a clone without its blocker."""
        for number in query.issues:
            index = self._open_index(query.repository, number)
            with contextlib.suppress(OSError):
                for session in index.read_record(records.ISSUE_SESSIONS)[-1:]:
                    await checkouts.remove_unused(Channel(self._channels, session), query.project)

    def _open_hint(self, project: str) -> CheckHint:
        return CheckHint(self._channels, self._agent, project)

    def share_home(self, first: Channel, place: Channel) -> None:
        """Store a group's home for its tasks, which could not derive it after a room upgrade.

        `first` is the first conversation of the chat's lineage. Raises `OSError`.
        """
        name = first.read_record(records.GROUP_HOME)
        if name and name != place.read_record(records.GROUP_HOME):
            place.write_record(records.GROUP_HOME, name, flush=True)

    def prepare_conversation(
        self, channel: Channel, place: Channel, assignment: Assignment
    ) -> None:
        """Tie a new conversation to its issue, project, home and limits. Raises `OSError`.

        No later message can lift the limits. Only a new `!issue` moves the hand-over.
        """
        if channel.has_record(records.ISSUE):
            if record := channel.find_record(records.ISSUE):  # a damaged one stays so
                updated = hand_overs.update_record(record, assignment)
                if updated != record:
                    channel.write_record(records.ISSUE, updated, flush=True)
            return
        channel.create()  # and its parent
        index = self._open_index(assignment.repository, assignment.number)
        earlier = index.read_record(records.ISSUE_SESSIONS)
        sessions = list(dict.fromkeys([*earlier, channel.session]))
        index.write_record(records.ISSUE_SESSIONS, sessions[-SESSIONS_MAX:], flush=True)
        if home := place.read_record(records.GROUP_HOME):
            channel.write_record(records.GROUP_HOME, home, flush=True)
        if not channel.has_record(records.PROJECT):
            project: records.Project = {"name": assignment.project, "shared": ""}
            channel.write_record(records.PROJECT, project, flush=True)
        fields = records.Issue(number=assignment.number, by_label=assignment.by_label)
        channel.write_record(
            records.ISSUE, hand_overs.update_record(fields, assignment), flush=True
        )

    async def begin_request(
        self, channel: Channel, request: PrepareRequest, assignment: Assignment
    ) -> Start:
        """Decide what the agent is sent. Before a task starts, the forge is asked again.

        A later request keeps its prompt. A retry of the start repeats the instructions, because
        the model may never have got them. Raises `OSError`.
        """
        record = channel.read_record(records.ISSUE)
        text = os.fsdecode(request.prompt)
        if not (assignment.starts or request.order.text or request.files):  # only a command
            return Start(request.prompt)
        outcomes.begin_task(channel, request.origin.task)
        project = self._plan.projects.get(assignment.project, {})
        is_published = bool(project.get("forge_comments"))
        instructions = texts.format_prompt(assignment, is_published=is_published)
        if not assignment.starts and "task" in record:
            is_retry = bool(record["task"]) and record["task"] == request.origin.task
            repeated = instructions if is_retry else ""
            return Start(os.fsencode(join_paragraphs(text, repeated)))
        self._open_hint(assignment.project).confirm(assignment.number)
        found = await self._look_again(channel, assignment)
        if isinstance(found, Result):
            return Start(refusal=report_obstacle(found))
        channel.write_record(records.ISSUE, record | {"task": request.origin.task}, flush=True)
        note = f"The issue is {describe_assignees(found.assignees)}." if found.assignees else ""
        return Start(os.fsencode(join_paragraphs(instructions, text)), note=note)

    def record_answer(self, channel: Channel) -> None:
        """Clear the stated outcome, because a person has answered a question within the turn."""
        with contextlib.suppress(OSError):  # the answer must still reach the agent
            outcomes.clear_outcome(channel)

    async def _look_again(self, channel: Channel, assignment: Assignment) -> Result | IssueFacts:
        """Return the result of a task that must not start, or else its issue's facts."""
        project = channel.read_record(records.PROJECT).get("name", "")
        route = find_route(self._plan, project, assignment.repository)
        if route is None:
            return Result(obstacle=Obstacle.NO_PROJECT)
        own = _list_branches(channel)  # a task that begins again may have opened its pull request
        branches = self._map_branches(assignment.repository, assignment.number)
        others = {branch: home for branch, home in branches.items() if branch not in own}
        (facts,) = await self._ask(
            route,
            {assignment.number: others},
            wants_links=assignment.heeds_links and not own,  # its own pull request closes it
            other_pulls={assignment.number: assignment.other_pulls},
        )
        label = assignment.label or self._plan.projects[project].get("issue_label") or ""
        obstacle = find_obstacle(assignment, facts, label)
        if obstacle is Obstacle.UNLABELLED:
            self._on_unlabelled(project, assignment.number)
        if obstacle is Obstacle.HAS_PULL:
            homes_own = [branch for branch, home in others.items() if home == read_home(channel)]
            pull = _find_latest_pull(facts, homes_own) or facts.closing_pull
            return Result(obstacle=obstacle, closing_pull=pull)
        return _describe_obstacle(obstacle, facts) if obstacle else facts

    def _open_index(self, repository: str, number: int) -> RecordSet:
        """Return the holder of an issue's list of conversations. All sources share it."""
        return RecordSet(self._channels, f"{self._agent}\nissue\n{repository}\n{number}")

    def _map_branches(self, repository: str, number: int) -> dict[str, str]:
        """Return the home of each branch on which one of an issue's tasks has a pull request."""
        homes: dict[str, str] = {}
        for session in self._open_index(repository, number).read_record(records.ISSUE_SESSIONS):
            channel = Channel(self._channels, session)
            homes |= dict.fromkeys(_list_branches(channel), read_home(channel))
        return homes

    async def _ask(
        self, route: ForgeRoute, branches: Mapping[int, Mapping[str, str]], **options: Any
    ) -> list[IssueFacts]:
        """Return the facts of each issue in `branches`. The runner has no TLS, so a child asks.

        `options` are the further fields of an `IssueQuery`.
        """
        if not branches:
            return []
        wanted = {number: list(names) for number, names in branches.items()}
        query = IssueQuery(route, wanted, FORGE_TIMEOUT_S, **options)
        found = await ask_forge(self._git, _CHILD, query, list[IssueFacts])
        return found or [IssueFacts()] * len(branches)


def report_obstacle(found: Result) -> RunResult:
    """Return the result of a task that has not started."""
    text = texts.OBSTACLES[found.obstacle or Obstacle.NO_FORGE].encode()
    facts = RunFacts(issue_result=found)
    return RunResult(RunOutcome.COMPLETED, text, "", went=True).with_facts(facts)


def _describe_obstacle(obstacle: Obstacle, facts: IssueFacts) -> Result:
    if obstacle is Obstacle.NO_FORGE:
        cause = PauseCause.TOKEN if facts.is_token_refused else PauseCause.NO_FORGE
        detail = texts.format_unreadable(facts.error) if facts.error else ""
        return Result(obstacle=obstacle, cause=cause, detail=detail)
    if obstacle is Obstacle.BLOCKED:
        blockers = tuple(facts.blockers)
        return Result(obstacle=obstacle, blockers=blockers, is_in_cycle=facts.is_in_cycle)
    return Result(obstacle=obstacle)


def _locate_repository(route: ForgeRoute) -> str:
    return f"{route['url']}/{route['repository']}"


def _describe_issue(number: int, facts: IssueFacts, own_branches: Sequence[str]) -> Entry:
    """Return a report's entry. `own_branches` are those of the asking chat's home."""
    own = _find_latest_pull(facts, own_branches)
    latest = own or _find_latest_pull(facts, facts.open_pulls)
    return Entry(
        number=number,
        state=IssueState(facts.state),
        title=facts.title,
        digest="" if facts.is_by_writer else facts.digest,
        open_pull=latest.number if latest else 0,
        is_other_home=bool(facts.open_pulls) and not own,
        changed_s=facts.changed_s,
        closing_pull=own or facts.closing_pull,
        assignees=tuple(facts.assignees[:NAMES_MAX]),
        blockers=tuple(facts.blockers[:NAMES_MAX]),
        is_in_cycle=facts.is_in_cycle,
    )


def _find_latest_pull(facts: IssueFacts, branches: Collection[str]) -> PullLink | None:
    pulls = [pull for branch, pull in facts.open_pulls.items() if branch in branches]
    return max(pulls, key=lambda pull: pull.number, default=None)


def _list_branches(channel: Channel) -> list[str]:
    """Return the latest branches for which a conversation has tried to open a pull request."""
    entries, _ = journal.read_entries(channel.locate_record(records.FORGE_JOURNAL))
    branches = [entry.branch for entry in entries if entry.step in (Step.OPENING, Step.OPENED)]
    return list(dict.fromkeys(reversed(branches)))[:BRANCHES_MAX]
