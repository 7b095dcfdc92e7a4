"""The Markdown of the replies to `!drop`. No I/O.

`{number}` is the issue, `{command}` the command without "anyway", and `{name}` the agent.
"""

from collections.abc import Sequence
from typing import Final

USAGE: Final = "Nothing was dropped. Write one issue's number, without files: `!drop 8`."
NO_TASK: Final = "Issue {number}: nothing was dropped. It has no task here from the last 30 days."
NOT_YOURS: Final = (
    "Issue {number}: nothing was dropped. Only its owner or a room's admin can drop it."
)
WHICH_AGENT: Final = (
    "Issue {number}: nothing was dropped. Several agents have a task for it, "
    "so write to the one that you mean."
)
WHICH_PROJECT: Final = "Issue {number}: nothing was dropped. Which do you mean: {choices}?"
WAITS: Final = (
    "Issue {number}: {name} has not finished `{command}` yet. I keep trying for an hour, and reply "
    "here. `!stop all` stops that."
)

DROPPED: Final = "Issue {number}: dropped. It has no clone any more."
PATCH_SENT: Final = "Its unpushed work is {where}, as a patch."
AFRESH: Final = "`!issue {number}` starts afresh. No pull request or branch was changed."
OTHERS_STAY: Final = "Somebody else's task for this issue was left alone."

_KEPT: Final = "Issue {number}: its task has ended, but its clone is not deleted, because "
_CONFIRM: Final = " Delete it all the same? Then send `{command} anyway`."
WOULD_LOSE: Final = _KEPT + "the work that is named {where} would be lost." + _CONFIRM
REFUSED: Final = _KEPT + "its patch could not be posted in its chat." + _CONFIRM
UNREADABLE: Final = _KEPT + "you have no device that could decrypt its patch." + _CONFIRM
IN_USE: Final = (
    _KEPT + "it is in use or keeps changing. Stop what works there, and send `{command}` again."
)
TOO_OLD: Final = _KEPT + "{name} cannot delete clones. The operator may have to upgrade it."
NO_ACCESS: Final = _KEPT + "you may no longer use {name} in its chat."
_UNFINISHED: Final = "Its clone may still exist. Send `{command}` again to finish."
SILENT: Final = "Issue {number}: {name} has not responded. " + _UNFINISHED
INTERRUPTED: Final = "Issue {number}: `!drop` was stopped before it had finished. " + _UNFINISHED
STOPPED: Final = "Stopped your `!drop`."
HERE: Final = "above"
ELSEWHERE: Final = "in the task's chat"


def format_open(numbers: Sequence[int]) -> str:
    """Return the line of `!status` about the drops that have not finished."""
    if not numbers:
        return ""
    return f"Being dropped: {', '.join(f'issue {number}' for number in numbers)}."
