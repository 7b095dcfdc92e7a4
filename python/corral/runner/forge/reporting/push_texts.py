"""The sentences of the line that tells a chat about its agent's pushes. No I/O."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple
from urllib.parse import quote

from corral.core.text import join_paragraphs, printable
from corral.core.wire.push_line import LABEL, NO_NEW_PUSH
from corral.runner.forge.records.journal import Entry, Step
from corral.runner.forge.statuses.status import Status
from corral.runner.forge.statuses.status_texts import describe_status

BRANCHES_SHOWN_MAX: Final = 3
NAME_MAX_CHARS: Final = 80
URL_MAX_CHARS: Final = 400
_PUSH_STEPS: Final = (Step.PUSHING, Step.PUSHED, Step.PUSH_FAILED, Step.PUSH_REFUSED)
_OPEN_STEPS: Final = (Step.OPENING, Step.OPENED, Step.OPEN_FAILED)


class Line(NamedTuple):
    """What Corral says at the end of a message. Several branches make it a list.

    It has one label, and all that follows the label is Corral's. With a label for each branch, an
    agent could end its text with a look-alike, which would pass for the first of them.
    """

    opening: str = ""
    branches: tuple[str, ...] = ()  # the sentences about each
    closing: tuple[str, ...] = ()  # sentences about no particular branch

    @property
    def is_empty(self) -> bool:
        return not (self.opening or self.branches or self.closing)

    def add_closing(self, sentence: str) -> Line:
        """Return the line with a further sentence at its end."""
        return self._replace(closing=(*self.closing, sentence))

    def format(self) -> str:
        """Return the Markdown, with the label."""
        heading = f"{LABEL} {self.opening}".rstrip()
        if len(self.branches) <= 1:
            return " ".join([heading, *self.branches, *self.closing])
        items = [f"- {branch}" for branch in self.branches]
        return join_paragraphs("\n".join([heading, *items]), " ".join(self.closing))


def list_branches(entries: Sequence[Entry]) -> list[str]:
    """Return the branches that these logged pushes may have changed, the latest first."""
    sent = [entry for entry in entries if entry.branch and entry.step is not Step.PUSH_REFUSED]
    return list(dict.fromkeys(entry.branch for entry in reversed(sent)))


def has_unknown_result(entries: Sequence[Entry]) -> bool:
    """Whether only the server can say what became of one of these pushes or pull requests.

    That includes a failed push, because git repeats one whose response was cut off.
    """
    last_pushes = {}
    last_openings = {}
    for entry in entries:
        if entry.branch and entry.step in (Step.PUSHING, Step.PUSHED, Step.PUSH_FAILED):
            last_pushes[entry.branch] = entry.step
        elif entry.step in _OPEN_STEPS:
            last_openings[entry.branch] = entry.step
    if Step.OPENING in last_openings.values():
        return True
    return any(step is not Step.PUSHED for step in last_pushes.values())


def describe_entries(entries: Sequence[Entry], statuses: Mapping[str, Status] | None) -> Line:
    """Return the line that tells the chat of each logged branch's push and pull request.

    A branch has no status if the server could not be asked about it. `statuses` is None if
    nobody has tried.
    """
    opening = ""
    pushes = [entry for entry in entries if entry.step in _PUSH_STEPS]
    if pushes and pushes[-1].step is Step.PUSH_REFUSED:
        opening = "The last push was refused."
    elif pushes and not pushes[-1].branch:
        opening = "The last push failed."
    branches = list_branches(entries)
    items = []
    for branch in branches[:BRANCHES_SHOWN_MAX]:
        own = [entry for entry in entries if entry.branch == branch]
        if statuses is None:
            items.append(_describe_logged(branch, own))
        else:
            items.append(_describe_changes(branch, own, statuses.get(branch)))
    line = Line(opening, tuple(items))
    if hidden := branches[BRANCHES_SHOWN_MAX:]:
        return line.add_closing(f"Further branches: {len(hidden)}.")
    return line


def describe_standing(statuses: Mapping[str, Status]) -> Line:
    """Return the line with each open pull request's status, for a message without a new push."""
    items = [
        _describe_changes(branch, [], status)
        for branch, status in statuses.items()
        if status.is_open
    ]
    return Line(NO_NEW_PUSH, tuple(items))


def _describe_changes(branch: str, entries: Sequence[Entry], status: Status | None) -> str:
    """Describe one branch and its pull request. `entries` are those of this branch."""
    actions = _describe_actions(branch, entries, status)
    if status:
        return f"{actions} {_describe_pull(_find_last_push(entries), status)}"
    if link := _find_link(entries):
        return f"{actions} The server could not be asked. Pull request: {link}"
    return f"{actions} The server could not be asked, so its pull request is unknown."


def _describe_logged(branch: str, entries: Sequence[Entry]) -> str:
    """Describe one branch from its entries in the journal alone."""
    actions = _describe_actions(branch, entries, None)
    link = _find_link(entries)
    return f"{actions} Pull request: {link}" if link else actions


def _describe_actions(branch: str, entries: Sequence[Entry], status: Status | None) -> str:
    """Say what the agent has done to one branch, and to its pull request's title."""
    text = _describe_branch(format_branch(branch), _find_last_push(entries), status)
    if any(entry.step is Step.RETITLED for entry in entries):
        return f"{text} The pull request's title was replaced."
    return text


def _find_last_push(entries: Sequence[Entry]) -> Entry | None:
    return next((entry for entry in reversed(entries) if entry.step in _PUSH_STEPS), None)


def _describe_branch(name: str, push: Entry | None, status: Status | None) -> str:
    """Say what became of a branch's latest push, and what the server has there now."""
    state = ""
    if status and status.commit:
        state = f"The server has {name} at `{status.commit[:7]}`."
    elif status:
        state = f"The server has no branch {name}."
    if push is None:
        return state or f"No push of {name}."
    commit = push.commit if push.commit.strip("0") else ""  # none for a deletion
    # After a cut, git sends a push again, and that fails if the first one has arrived.
    is_on_server = status is not None and status.commit == commit
    if push.step is Step.PUSHED or is_on_server:
        return f"Pushed {name} at `{commit[:7]}`." if commit else f"Deleted {name}."
    if push.step is not Step.PUSHING:
        return f"The last push failed. {state}" if state else f"The last push of {name} failed."
    if state:
        return f"The last push has not arrived. {state}"
    return f"The result of the last push of {name} is unknown."


def _describe_pull(push: Entry | None, status: Status) -> str:
    """Describe a branch's pull request, and say if the push came too late for it."""
    pull = status.pull
    if pull is None:
        return "It has no pull request."
    link = format_link(pull.url)
    if pull.state == "open":
        return f"{describe_status(status)} Pull request: {link}"
    has_arrived = push is not None and push.commit == status.commit
    if has_arrived and status.commit != pull.head:
        return f"That came after its pull request was {pull.state}: {link}"
    return f"Its pull request is {pull.state}: {link}"


def _find_link(entries: Sequence[Entry]) -> str:
    """Return the link to the latest pull request that these entries name, if there is one."""
    return next((format_link(entry.url) for entry in reversed(entries) if entry.url), "")


def format_branch(branch: str) -> str:
    """Return a branch's name as Markdown code of limited length.

    The agent chooses the end of the name, which as code can become neither a link nor markup.
    Git allows Unicode's line separators in a name, so those are escaped.
    """
    branch = printable(branch)
    if len(branch) > NAME_MAX_CHARS:
        branch = f"{branch[:NAME_MAX_CHARS]}…"
    return "`" + branch.replace("`", "'") + "`"


def format_link(url: str) -> str:
    """Return a URL from the forge, cut and quoted so that it cannot act as markup."""
    return quote(url, safe=":/%[]", errors="replace")[:URL_MAX_CHARS]
