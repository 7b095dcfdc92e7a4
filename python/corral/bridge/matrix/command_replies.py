"""Markdown texts of the welcome and of the replies to `!help`, `!agents`, `!status` and `!new`."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from corral.bridge.domain import Reason, State
from corral.bridge.incoming import NoticeKind
from corral.bridge.matrix.messages import NOTICES

_TEXTS: Final[Mapping[str, str]] = {
    NoticeKind.WELCOME: (
        "Hi, I am {name}, an agent. In a direct chat, just write to me. In a group, mention "
        "`{handle}` or reply to me. `!help` lists the commands."
    ),
    NoticeKind.HELP: (
        "Mention `{handle}`, reply to me, or continue in our thread. A direct chat needs no "
        "mention. To show me a message or file, reply to it and mention me.\n\n"
        "- `!agents`: list the agents you can use\n"
        "- `!status`: show this room's open requests\n"
        "- `!new`: start a new conversation (your first message may follow it)\n"
        "- `!cancel` or `stop`: cancel your request (or react to it with \N{CROSS MARK})\n"
        "- `!retry`: run your request again if its outcome is unknown\n"
        "- `!schedule in 2h TEXT`, `!schedules`, `!unschedule`: ask later, or regularly\n"
        "- `!model`, `!mode`, `!usage`: for a coding agent, choose or show these\n"
        "- `!help`: show this text"
    ),
    NoticeKind.NEW: "Started a new conversation with {name}.",
    NoticeKind.NOTHING_TO_CANCEL: "You have no open request to cancel here.",
    NoticeKind.EDIT_TOO_LATE: "Your edit came too late and was not applied. Send a new message.",
    NoticeKind.REACTION_UNENCRYPTED: (
        "Reactions are not encrypted, so they cannot answer in this room. Reply with yes or no."
    ),
    NoticeKind.AUTH_FAILED: (
        "{name} rejects the bridge's credentials, so your request has to wait. Please tell the "
        "operator. `!cancel` drops the request."
    ),
    NoticeKind.ENCRYPTED: NOTICES[Reason.ROOM_ENCRYPTED],
}
_STATES: Final = {
    State.PENDING: "queued",
    State.AWAITING_INPUT: "waiting for an answer",
    State.REPLY_PENDING: "posting the reply",
}


@dataclass(frozen=True)
class AgentProfile:
    """How an agent is introduced in rooms."""

    user_id: str
    name: str
    description: str | None = None


def format_fixed(kind: str, agent: AgentProfile) -> str | None:
    """Return the text of a notice that depends only on the agent; None if the kind has no text."""
    text = _TEXTS.get(kind)
    return text and text.format(name=agent.name, handle=agent.user_id.partition(":")[0])


def format_agents(listed: Iterable[tuple[AgentProfile, bool]]) -> str:
    """List agents, each given with whether it is in the room."""
    lines = [
        f"- **{agent.name}** (`{agent.user_id}`{'' if present else ', not in this room'})"
        + (f": {agent.description}" if agent.description else "")
        for agent, present in listed
    ]
    return "\n".join(["Agents you can use:", *lines])


def format_status(jobs: Sequence[Mapping[str, Any]]) -> str:
    lines = [
        f"{number}. {job['ghost']} for `{job['sender'].replace('`', '')}`: "
        f"{_STATES.get(job['state'], 'working')} ({job['age_s']:.0f} s old)"
        for number, job in enumerate(jobs, 1)
    ]
    return "\n".join(["Open requests:", *lines]) if jobs else "No open requests in this room."
