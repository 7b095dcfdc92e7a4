"""Accept one issue of an `!issue`, unless others have it, and put that into the command's reply."""

from collections.abc import Mapping
from dataclasses import dataclass
from urllib.parse import quote

from corral.bridge.chat import issue_replies
from corral.bridge.connection import Connection
from corral.bridge.issues.arguments import join_instructions
from corral.bridge.ledger.issue_tasks import blocker_texts, blockers, issue_texts, issues
from corral.bridge.ledger.issue_tasks.issues import Acceptance, IssueRequest, IssueTask
from corral.core.text import fit_code_span
from corral.core.wire.issues import Entry, describe_assignees


@dataclass(frozen=True, kw_only=True)
class Acceptor:
    """The acceptance of a command's issues in one project. It needs the intake lock.

    The `outcome` has details only of the tasks in the rooms of the `home`. `names` has each agent's
    display name. `other_project` is empty in the chat's own. `url` is its repository's.
    """

    connection: Connection
    outcome: issue_replies.Outcome
    home: set[str]
    names: Mapping[str, str]
    other_project: str
    url: str

    async def accept(self, request: IssueRequest, entry: Entry) -> None:
        if not request.anyway and (reason := _explain_pull(entry)):
            self._refuse(entry, reason, may_override=True)
            return
        verdict, task = await issues.accept(self.connection, request)
        if verdict is Acceptance.FULL:
            self._refuse(entry, issue_replies.FULL.format(limit=issues.WAITING_MAX))
        elif task and verdict is Acceptance.OTHER_AGENT:
            self._refuse(entry, self._explain_other_task(task), may_override=True)
        elif task and verdict is Acceptance.OPEN:
            await self._meet_open_task(request, entry, task)
        else:
            notes = []
            if verdict is Acceptance.CONTINUED:
                notes.append("continues the stopped task")
            if task and entry.blockers and not request.anyway:
                await blockers.record(self.connection, task, entry)
                notes.append(self._describe_wait(entry))
            self._take(request, entry, notes)

    async def _meet_open_task(self, request: IssueRequest, entry: Entry, task: IssueTask) -> None:
        may_override = blockers.may_override(task, request.owner)
        if request.anyway and may_override:
            instructions = join_instructions(task.instructions or "", request.instructions)
            await blockers.override(self.connection, task, instructions)
            self._take(request, entry, ["its waiting task starts anyway"])
        elif task.room_id not in self.home:
            self._refuse(entry, issue_replies.TAKEN_ELSEWHERE)
        elif task.is_blocked:
            wait = blocker_texts.describe_blockers(task.blockers, is_in_cycle=task.is_in_cycle)
            reason = f"{issue_replies.HAS_TASK}, which {wait}"
            if not may_override:
                reason += "; only its owner can start it anyway"
            self._refuse(entry, reason, may_override=may_override)
        else:
            self._refuse(entry, issue_replies.HAS_TASK)

    def _explain_other_task(self, task: IssueTask) -> str:
        if task.room_id not in self.home:
            return "another agent has taken it"
        name = fit_code_span(self.names.get(task.ghost, task.ghost))
        link = f"https://matrix.to/#/{quote(task.room_id, safe='')}"
        return f"`{name}` already has [a task for it]({link})"

    def _describe_wait(self, entry: Entry) -> str:
        """Return the note on a blocked issue, and have the reply say how such a wait ends."""
        hint = blocker_texts.explain_wait(self._refer_to(entry), is_in_cycle=entry.is_in_cycle)
        self.outcome.hints.setdefault("cycle" if entry.is_in_cycle else "wait", hint)
        return blocker_texts.describe_blockers(entry.blockers, is_in_cycle=entry.is_in_cycle)

    def _take(self, request: IssueRequest, entry: Entry, notes: list[str]) -> None:
        if request.instructions:
            notes = ["with your instructions", *notes]
        if entry.assignees:
            notes = [*notes, describe_assignees(entry.assignees)]
        line = issue_replies.format_taken(entry, notes)
        self.outcome.taken.setdefault(request.project, []).append(line)

    def _refuse(self, entry: Entry, reason: str, *, may_override: bool = False) -> None:
        self.outcome.refuse(reason, entry.number, self.other_project)
        if may_override:
            hint = blocker_texts.offer_override(self._refer_to(entry))
            self.outcome.hints.setdefault("override", hint)

    def _refer_to(self, entry: Entry) -> str:
        """Return how the next command names the issue. A bare number is in the chat's project."""
        if not self.other_project:
            return str(entry.number)
        return fit_code_span(f"{self.url}/issues/{entry.number}")


def _explain_pull(entry: Entry) -> str | None:
    """Return which pull request makes a task needless, or None."""
    pull = entry.closing_pull
    if entry.open_pull and not entry.is_other_home:
        url = pull.url if pull else ""  # release 0.11 sends none
        return f"its {issue_texts.link_pull(entry.open_pull, url)} is still open"
    if pull:  # the issue's page shows it, whichever home has opened it
        return issue_texts.describe_closing_pull(pull)
    return issue_replies.TAKEN_ELSEWHERE if entry.is_other_home else None
