"""Word what the journal and the server say about a conversation's branches. No I/O."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple
from urllib.parse import quote

from corral.runner.forge.journal import Entry, Step

BRANCHES_SHOWN_MAX: Final = 3
NAME_MAX_CHARS: Final = 80
URL_MAX_CHARS: Final = 400
_PUSH_STEPS: Final = (Step.PUSHING, Step.PUSHED, Step.PUSH_FAILED, Step.PUSH_REFUSED)


class Finding(NamedTuple):
    """What the server has for one branch. A field is empty if it has no such thing."""

    commit: str
    pull_url: str = ""
    pull_state: str = ""
    pull_commit: str = ""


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
        push = next((entry for entry in reversed(own) if entry.commit), None)
        finding = findings.get(branch)
        sentences.append(_describe_branch(_format_branch(branch), push, finding))
        sentences.append(_describe_pull(push, finding) if finding else _recall_pull(own))
    if hidden := branches[BRANCHES_SHOWN_MAX:]:
        sentences.append(f"Further branches: {len(hidden)}.")
    return " ".join(sentences)


def _describe_branch(name: str, push: Entry | None, finding: Finding | None) -> str:
    state = ""
    if finding and finding.commit:
        state = f"The server has {name} at `{finding.commit[:7]}`."
    elif finding:
        state = f"The server has no branch {name}."
    if push is None:
        return state or f"No push of {name}."
    commit = push.commit if push.commit.strip("0") else ""
    # After a cut, git sends a push again, and that fails if the first one has arrived.
    if push.step is Step.PUSHED or (finding and finding.commit == commit):
        return f"Pushed {name} at `{commit[:7]}`." if commit else f"Deleted {name}."
    if push.step is not Step.PUSHING:
        return f"The last push failed. {state}" if state else f"The last push of {name} failed."
    if state:
        return f"The last push has not arrived. {state}"
    return f"The result of the last push of {name} is unknown."


def _describe_pull(push: Entry | None, finding: Finding) -> str:
    if not finding.pull_url:
        return "It has no pull request."
    link = _format_link(finding.pull_url)
    if finding.pull_state == "open":
        return f"Pull request: {link}"
    has_arrived = push is not None and push.commit == finding.commit
    if has_arrived and finding.commit != finding.pull_commit:
        return f"That came after its pull request was {finding.pull_state}: {link}"
    return f"Its pull request is {finding.pull_state}: {link}"


def _recall_pull(entries: Sequence[Entry]) -> str:
    if url := next((entry.url for entry in reversed(entries) if entry.url), ""):
        return f"The server could not be asked. Pull request: {_format_link(url)}"
    return "The server could not be asked, so its pull request is unknown."


def _format_branch(branch: str) -> str:
    """The agent chooses the end of the name, which as code becomes neither a link nor markup."""
    if len(branch) > NAME_MAX_CHARS:
        branch = f"{branch[:NAME_MAX_CHARS]}…"
    return "`" + branch.replace("`", "'") + "`"


def _format_link(url: str) -> str:
    return quote(url, safe=":/%[]", errors="replace")[:URL_MAX_CHARS]
