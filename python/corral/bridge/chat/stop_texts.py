"""The Markdown of the replies to stops that concern issue tasks. No I/O."""

from collections.abc import Sequence
from typing import Final

UNKNOWN_TASK: Final = "That task ended long ago, so nothing was stopped."


def format_issue_stop(number: int) -> str:
    return f"Issue {number}: stopped. `!issue {number}` continues it."


def format_reply_stop(name: str) -> str:
    return f"I stopped the requests in the conversation of {name}."


def format_issue_ended(number: int) -> str:
    return f"Issue {number}: its task has already ended."


def format_not_yours(number: int) -> str:
    return f"Issue {number}: nothing was stopped. Only its owner or a room's admin can stop it."


def format_remaining(count: int) -> str:
    subject = "1 issue task goes on" if count == 1 else f"{count} issue tasks go on"
    return f"{subject}. To stop one, reply to its message with `!stop`. `!stop all` stops all."


def format_stop_all(issues: Sequence[int], others: Sequence[str], *, has_messages: bool) -> str:
    """`others` are names of runs. With `has_messages`, a list of those follows the text."""
    sentences = []
    if issues:
        noun = "issue" if len(issues) == 1 else "issues"
        numbers = ", ".join(map(str, issues))
        sentences.append(f"Stopped {noun} {numbers}. `!issue` continues a stopped task.")
    if others:
        sentences.append(f"Stopped the work on {', '.join(others)}.")
    if has_messages:
        sentences.append("Stopped these requests:")
    return " ".join(sentences)
