"""Word what the journal and the server say about a conversation's branches. No I/O."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple
from urllib.parse import quote

from corral.runner.forge.journal import Entry, Step
from corral.runner.forge.status import Status
from corral.runner.forge.status_texts import describe_status

BRANCHES_SHOWN_MAX: Final = 3
NAME_MAX_CHARS: Final = 80
URL_MAX_CHARS: Final = 400
_PUSH_STEPS: Final = (Step.PUSHING, Step.PUSHED, Step.PUSH_FAILED, Step.PUSH_REFUSED)


class Finding(NamedTuple):
    """What the server has for one branch. The status has no commit if there is no such branch."""

    status: Status
    dropped: str = ""  # somebody else's commit, which the branch has lost through a push

    @property
    def has_ended(self) -> bool:
        pull = self.status.pull
        return not self.status.commit or (pull is not None and pull.state == "merged")


def list_branches(entries: Sequence[Entry]) -> list[str]:
    """Return those that the server may have heard of, the latest first."""
    sent = [entry for entry in entries if entry.branch and entry.step is not Step.PUSH_REFUSED]
    return list(dict.fromkeys(entry.branch for entry in reversed(sent)))


def describe_entries(entries: Sequence[Entry], findings: Mapping[str, Finding]) -> str:
    """Return one line. A branch has no finding if the server could not be asked."""
    sentences = []
    pushes = [entry for entry in entries if entry.step in _PUSH_STEPS]
    if pushes and pushes[-1].step is Step.PUSH_REFUSED:
        sentences.append("The last push was refused.")
    elif pushes and not pushes[-1].branch:
        sentences.append("The last push failed.")
    branches = list_branches(entries)
    for branch in branches[:BRANCHES_SHOWN_MAX]:
        own = [entry for entry in entries if entry.branch == branch]
        push = next((entry for entry in reversed(own) if entry.step in _PUSH_STEPS), None)
        finding = findings.get(branch)
        status = finding.status if finding else None
        sentences.append(_describe_branch(format_branch(branch), push, status))
        sentences += _list_losses(own, finding)
        sentences.append(_describe_pull(push, status) if status else _recall_pull(own))
    if hidden := branches[BRANCHES_SHOWN_MAX:]:
        sentences.append(f"Further branches: {len(hidden)}.")
    return " ".join(sentences)


def describe_standing(findings: Mapping[str, Finding]) -> str:
    """Return the line of a message without a push, which has each open pull request's status."""
    sentences = ["No new push."]
    for branch, finding in findings.items():
        if finding.status.is_open:
            sentences.append(_describe_branch(format_branch(branch), None, finding.status))
            sentences.append(_describe_pull(None, finding.status))
    return " ".join(sentences)


def _describe_branch(name: str, push: Entry | None, status: Status | None) -> str:
    state = ""
    if status and status.commit:
        state = f"The server has {name} at `{status.commit[:7]}`."
    elif status:
        state = f"The server has no branch {name}."
    if push is None:
        return state or f"No push of {name}."
    commit = push.commit if push.commit.strip("0") else ""
    # After a cut, git sends a push again, and that fails if the first one has arrived.
    if push.step is Step.PUSHED or (status and status.commit == commit):
        return f"Pushed {name} at `{commit[:7]}`." if commit else f"Deleted {name}."
    if push.step is not Step.PUSHING:
        return f"The last push failed. {state}" if state else f"The last push of {name} failed."
    if state:
        return f"The last push has not arrived. {state}"
    return f"The result of the last push of {name} is unknown."


def _describe_pull(push: Entry | None, status: Status) -> str:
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


def _list_losses(entries: Sequence[Entry], finding: Finding | None) -> list[str]:
    sentences = []
    if finding and finding.dropped:
        commit = finding.dropped[:7]
        sentences.append(f"That dropped or rewrote somebody else's commit `{commit}`.")
    if any(entry.step is Step.RETITLED for entry in entries):
        sentences.append("The pull request's title was replaced.")
    return sentences


def _recall_pull(entries: Sequence[Entry]) -> str:
    if url := next((entry.url for entry in reversed(entries) if entry.url), ""):
        return f"The server could not be asked. Pull request: {format_link(url)}"
    return "The server could not be asked, so its pull request is unknown."


def format_branch(branch: str) -> str:
    """The agent chooses the end of the name, which as code becomes neither a link nor markup."""
    if len(branch) > NAME_MAX_CHARS:
        branch = f"{branch[:NAME_MAX_CHARS]}…"
    return "`" + branch.replace("`", "'") + "`"


def format_link(url: str) -> str:
    return quote(url, safe=":/%[]", errors="replace")[:URL_MAX_CHARS]
