"""The Markdown of the reply to `!issue`. No I/O."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from corral.core.text import fit_code_span, join_paragraphs
from corral.core.wire.issues import Entry, IssueState, Model

_NOTHING: Final = "No issue was taken"
STOPPED: Final = f"{_NOTHING}, because you stopped this command."
DROPPED: Final = "Stopped your `!issue` before it took any issue."
NO_ACCESS: Final = f"{_NOTHING}, because you may no longer use this agent here."
WHICH_AGENT: Final = f"{_NOTHING}. This room has several agents, so mention the one that you mean."
HAS_FILES: Final = "Nothing was started, because `!issue` takes no files. Attach them to the issue."
UNABLE: Final = _NOTHING + ", because {name} has no project with a token."
SILENT: Final = _NOTHING + ", because {name} has not responded. Send the command again."
NOT_CHOSEN: Final = f"{_NOTHING}, because the command before `!issue` has not taken effect."
CHOICE_UNKNOWN: Final = f"{_NOTHING}. Send `!issue` in a message of its own to this agent."
WAITS_FOR_AGENT: Final = (
    "{name} has not looked these issues up yet. I keep trying for an hour, and reply here. "
    "`!stop all` drops the command."
)
_FOOTER: Final = "`!issues` shows how they are doing, and `!stop all` stops them."

OTHER_REPOSITORY: Final = "its link is not to this project's repository"
NO_PROJECT: Final = f"{OTHER_REPOSITORY}, or to that of another project with a token"
IS_PULL: Final = "it is a pull request"
HAS_TASK: Final = "it already has an open task"
TAKEN_ELSEWHERE: Final = "it is already taken"
FULL: Final = "{limit} tasks already wait for this agent; send it again later"
_UNKNOWN: Final = "the git server gave no answer about it; send it again later"
_STATES: Final = {
    IssueState.CLOSED: "it is closed",
    IssueState.MISSING: "there is no such issue",
    IssueState.PULL_REQUEST: IS_PULL,
    IssueState.UNKNOWN: _UNKNOWN,
}
_NO_CHECK: Final = (
    "`{project}` has no check, so Corral does not test its pull requests. To change that, the "
    'operator can give the project a command such as `check = "uv run pytest"`, or pass '
    "`--project-check {project}='uv run pytest'`."
)
_TITLE_MAX_CHARS: Final = 80
_MENTIONS_MAX: Final = 20
_HAND_OVER_ERROR_S: Final = 10  # its time is early by as long as the query took


@dataclass
class Outcome:
    """What a command came to.

    `taken` has each project's lines of `format_taken`, and `refused` the issues for each reason.
    """

    taken: dict[str, list[str]] = field(default_factory=dict)
    refused: dict[str, list[str]] = field(default_factory=dict)
    without_check: list[str] = field(default_factory=list)  # the projects that get that hint
    hints: dict[str, str] = field(default_factory=dict)  # on `anyway`; the first of each kind

    def refuse(self, reason: str, number: int, other_project: str = "") -> None:
        where = f" in `{fit_code_span(other_project)}`" if other_project else ""
        self.refused.setdefault(reason, []).append(f"#{number}{where}")


def ask_for_project(names: Sequence[str]) -> str:
    """Return the reason for an issue that could be in several projects."""
    choices = " or ".join(f"`{fit_code_span(name)}`" for name in names)
    return f"do you mean it in {choices}? Choose one with `!project`, and send it again"


def explain_entry(entry: Entry, handed_over_s: int) -> str | None:
    """Return why the runner's facts rule out a task even with `anyway`, or None."""
    if entry.state is not IssueState.OPEN:
        return _STATES[entry.state]
    if handed_over_s and entry.changed_s > handed_over_s + _HAND_OVER_ERROR_S:
        # An edit leaves no event, so a later comment would cover it up.
        return "it may have been edited since your message; read it, and send it again"
    return None


def format_taken(entry: Entry, notes: Sequence[str]) -> str:
    words = [f"- #{entry.number}"]
    if title := fit_code_span(" ".join(entry.title.split())[:_TITLE_MAX_CHARS]).strip():
        words.append(f"`{title}`")
    words += (f"({note})" for note in notes)
    return " ".join(words)


def name_model(model: Model) -> str:
    return f"`{fit_code_span(model.name)}`" if model.name else "the agent's default"


def format_reply(outcome: Outcome, mentioned: Sequence[int], model: Model) -> str:
    """`mentioned` has the issues that the command names only within text."""
    paragraphs = []
    for project, taken in outcome.taken.items():
        paragraphs.append("\n".join([f"Taken, in `{fit_code_span(project)}`:", *taken]))
    lines: list[str] = []
    for reason, names in outcome.refused.items():
        lines += (f"- {name}: {reason.removesuffix('.')}." for name in names)
    if mentioned:
        numbers = ", ".join(f"#{number}" for number in mentioned[:_MENTIONS_MAX])
        more = " and more" if len(mentioned) > _MENTIONS_MAX else ""
        lines.append(f"- {numbers}{more}: only mentioned in your text.")
    if lines:
        paragraphs.append("\n".join(["Not taken:", *lines]))
    paragraphs += outcome.hints.values()
    if outcome.taken:
        paragraphs.append(f"Model: {name_model(model)}. {_FOOTER}")
    paragraphs += (_NO_CHECK.format(project=fit_code_span(one)) for one in outcome.without_check)
    return join_paragraphs(*paragraphs)
