"""What the model and the chat are told of a project's check. No I/O."""

from typing import Final

from corral.core.text import fit_code_span, join_paragraphs, printable
from corral.runner.checks.outcomes import CheckResult, CheckState

LINES_SHOWN_MAX: Final = 20
LINE_MAX_CHARS: Final = 200
_COMMAND: Final = (
    "Note from the chat system: this project's check is the shell command below. Run it before you "
    "push, and do not replace it with a substitute. It must also pass in a fresh clone, which "
    "has only what you have committed. If it cannot run, say so."
)
_HOSTS_STALL: Final = (
    "Note from the chat system: asking for a host stalls this task until a person answers, which "
    "can take hours. Ask only if you cannot go on without it."
)
_HOSTS_DO_NOT_STALL: Final = (
    "Note from the chat system: asking for a host does not stall this task, because nobody is "
    "asked and none is granted. Name in your reply any host that you lacked."
)


def describe_command(command: str) -> str:
    return join_paragraphs(_COMMAND, command)


def describe_host_requests(*, may_ask: bool) -> str:
    """Return the note for a task that nobody may be watching."""
    return _HOSTS_STALL if may_ask else _HOSTS_DO_NOT_STALL


def describe_not_run(result: CheckResult) -> str:
    return f"Corral's check was not run, because {result.reason}."


def describe_base_failure(commit: str) -> str:
    """Name the commit, because the sentence outlasts a repair of the base."""
    return f"Corral's check also failed on its base, at `{commit[:7]}`."


def list_causes(result: CheckResult) -> str:
    """Return a failure's reason with its refused hosts, which are untrusted text."""
    if not result.refused_hosts:
        return result.reason
    return f"{result.reason}; the sandbox refused {', '.join(result.refused_hosts)}"


def format_base_notice(project: str, base: str, result: CheckResult) -> str:
    """Return the notice that the check does not pass on the base of a backlog."""
    place = f"`{fit_code_span(base)}`" if base else "the default branch"
    opening = f"Corral's check of `{project}` fails on {place}, before any task's change"
    if result.state is CheckState.NOT_RUN:
        opening = f"Corral's check of `{project}` was not run on {place}"
    sentences = [f"{opening}: {result.reason}."]
    if result.refused_hosts:
        hosts = ", ".join(f"`{fit_code_span(host)}`" for host in result.refused_hosts)
        sentences.append(f"The sandbox refused {hosts}.")
    sentences.append("The tasks go on, but their pull requests will probably not pass either.")
    return join_paragraphs(" ".join(sentences), _format_last_lines(result.output))


def _format_last_lines(output: str) -> str:
    """Return the output's end as an indented code block, which no line of it can end."""
    lines = [line for line in output.splitlines() if line.strip()][-LINES_SHOWN_MAX:]
    if not lines:
        return ""
    shown = [f"    {printable(line.expandtabs(4))[:LINE_MAX_CHARS]}" for line in lines]
    return join_paragraphs("Its last lines:", "\n".join(shown))
