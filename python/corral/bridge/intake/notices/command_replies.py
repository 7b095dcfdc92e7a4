"""The Markdown of the bridge's room notices, and its replies to the commands that only read.

A reply is made when its notice is posted, so the ledger holds no content.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from corral.bridge import wait_causes
from corral.bridge.a2a.agent_cards import AgentCards
from corral.bridge.chat import drop_texts
from corral.bridge.chat.help_text import format_help
from corral.bridge.context_keys import find_task
from corral.bridge.domain import Reason, State
from corral.bridge.incoming import NoticeKind
from corral.bridge.issues import lists
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.issue_tasks import drops, issue_commands
from corral.bridge.ledger.queue.waits import Waits
from corral.bridge.ledger.schedules.edits import COMMAND_EDITED
from corral.bridge.limits import Policy
from corral.bridge.matrix.directory import Room, RoomDirectory
from corral.bridge.matrix.messages import NOTICES
from corral.bridge.ports import Problem
from corral.core.chat import commands
from corral.core.chat.commands import AgentKind
from corral.core.text import join_paragraphs
from corral.core.wire.costs import format_cost

_TEXTS: Final[Mapping[str, str]] = {
    NoticeKind.WELCOME: (
        "Hi, I am {name}, an agent. In a direct chat, just write to me. In a group, mention "
        "`{handle}` or reply to me. `!help` lists the commands."
    ),
    NoticeKind.NEW: "Started a new conversation with {name}.",
    NoticeKind.GUEST: (
        "This is no longer a direct chat, so {name} has started a new conversation, without what "
        "was said before. From now on, mention `{handle}` or reply to it."
    ),
    NoticeKind.NOTHING_TO_CANCEL: "You have no open request to cancel here.",
    NoticeKind.HOW_TO_STOP: "This has not stopped your earlier request. To stop it, send `!stop`.",
    NoticeKind.HOW_TO_ANSWER: (
        "If that was meant for {name}, reply to the question itself, not to this notice. "
        "It was not taken as an answer."
    ),
    NoticeKind.WITHDRAWN: (
        "I withdrew your waiting messages. To send them after all, reply to this notice with "
        "`!retry`, or write them again."
    ),
    NoticeKind.RETRY: "This retry repeats:",
    NoticeKind.RETRY_PARTIAL: (
        "Some follow-ups could not go with this retry. To send one, reply to it with `!retry`. "
        "This retry repeats only:"
    ),
    NoticeKind.RETRY_UNCLEAR: (
        "Which request do you mean? Nothing was retried. Reply to its notice with `!retry`, or "
        "write it again."
    ),
    NoticeKind.EDIT_TOO_LATE: (
        "Your edit came too late. Send a new message. "
        "If a request is retried, it runs with its latest text."
    ),
    NoticeKind.COMMAND_EDITED: COMMAND_EDITED,
    NoticeKind.REACTION_UNENCRYPTED: (
        "Reactions are not encrypted, so they cannot answer in this room. If the question is "
        "still open, reply to the question itself with yes or no, not to this notice."
    ),
    NoticeKind.ASIDE: (
        "Not approved yet. This follows only if you approve the rest of the work. Reply to the "
        "question with **yes**, or with **no** and what you want instead."
    ),
    NoticeKind.BEHIND_QUESTION: (
        "This command waits for your earlier request, which has an open question. "
        "Reply to the question itself, or send `!stop`."
    ),
    NoticeKind.AUTH_FAILED: (
        "{name} rejects the bridge's credentials, so your request has to wait. Please tell the "
        "operator. `!cancel` drops the request."
    ),
    NoticeKind.THREAD_GAP: (
        "{name} did not get the whole thread: messages that were not addressed to it were left "
        "out. To show it one, reply to that message and mention `{handle}`."
    ),
    NoticeKind.AGENT_REMOVED: (
        "`{handle}` has been removed by the operator. Messages to it get no reply."
    ),
    NoticeKind.ENCRYPTED: NOTICES[Reason.ROOM_ENCRYPTED],
}
_DIRECT_WELCOME: Final = (
    "Hi, I am {name}, an agent. While we are alone here, just write to me. "
    "`!help` lists the commands."
)
NO_REQUESTS: Final = "No open requests in this room."
_SEND_HELP_ANYWAY: Final = "To send me just the word help, put it in quotes."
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


@dataclass(frozen=True, kw_only=True)
class Invocation:
    """Who sent a command to which agent, and what its reply may read."""

    room_id: str
    sender: str
    ghost: str
    agents: Mapping[str, AgentProfile]
    policy: Policy
    ledger: Ledger
    directory: RoomDirectory
    waits: Waits = field(default_factory=Waits)
    cards: AgentCards = field(default_factory=AgentCards)


async def _list_agents(call: Invocation) -> str | Problem:
    room = await call.directory.get(call.room_id)
    if not isinstance(room, Room):
        return room
    return format_agents(
        (agent, key in room.ghosts)
        for key, agent in call.agents.items()
        if not call.policy.access_refusal(call.sender, call.room_id, key)
    )


async def _list_requests(call: Invocation) -> str:
    jobs = await call.waits.list_room(call.ledger, call.room_id)
    tasks = await call.ledger.fetch(issue_commands.SQL["list_waiting"], call.room_id)
    waiting = lists.format_waiting([task["number"] for task in tasks])
    dropping = await call.ledger.fetch(drops.SQL["list_open"], call.room_id)
    waiting = join_paragraphs(waiting, drop_texts.format_open([row["number"] for row in dropping]))
    if waiting and not jobs:
        return waiting
    return join_paragraphs(format_status(jobs, call.agents), waiting)


async def _welcome(call: Invocation) -> str | None:
    agent = call.agents[call.ghost]
    room = await call.directory.get(call.room_id)
    if isinstance(room, Room) and room.direct_since_ms is not None:
        return _DIRECT_WELCOME.format(name=agent.name)
    return format_fixed(NoticeKind.WELCOME, agent)


async def _show_help(call: Invocation) -> str | Problem:
    room = await call.directory.get(call.room_id)
    if not isinstance(room, Room):
        return room
    handle = _format_handle(call.agents[call.ghost])
    card = await call.cards.find(call.ghost)
    return format_help(handle, card, is_direct=room.direct_since_ms is not None)


async def _show_help_for_word(call: Invocation) -> str | Problem:
    text = await _show_help(call)
    return f"{text}\n\n{_SEND_HELP_ANYWAY}" if isinstance(text, str) else text


async def _explain_stopping(call: Invocation) -> str:
    """This hint replaces the one about `!now`, because a message gets only one."""
    text = _TEXTS[NoticeKind.HOW_TO_STOP]
    card = await call.cards.find(call.ghost)
    if card and card.steering and card.agent_kind is AgentKind.ACP:
        return f"{text} To try to hand your message over at once, send `!now`."
    return text


# By the kind of the notice, which for a command is its name.
_HANDLERS: Final[Mapping[str, Callable[[Invocation], Awaitable[str | Problem | None]]]] = {
    commands.AGENTS.name: _list_agents,
    commands.STATUS.name: _list_requests,
    commands.HELP.name: _show_help,
    NoticeKind.HOW_TO_STOP: _explain_stopping,
    NoticeKind.PLAIN_HELP: _show_help_for_word,
    NoticeKind.WELCOME: _welcome,
}


async def compose_reply(kind: str, call: Invocation) -> str | Problem | None:
    """Return the text of a room notice; None if its kind has none."""
    if handle := _HANDLERS.get(kind):
        return await handle(call)
    return format_fixed(kind, call.agents[call.ghost])


def format_fixed(kind: str, agent: AgentProfile) -> str | None:
    """Return the text of a notice that depends only on the agent; None if the kind has no text."""
    handle = _format_handle(agent)
    if kind == NoticeKind.HELP:
        return format_help(handle, None, is_direct=False)
    text = _TEXTS.get(kind)
    if text is None:
        return None
    return text.format(name=agent.name, handle=handle)


def _format_handle(agent: AgentProfile) -> str:
    return agent.user_id.partition(":")[0]


def format_agents(listed: Iterable[tuple[AgentProfile, bool]]) -> str:
    """List agents, each given with whether it is in the room."""
    lines = ["Agents you can use:"]
    for agent, present in listed:
        absence = "" if present else ", not in this room"
        description = f": {agent.description}" if agent.description else ""
        lines.append(f"- **{agent.name}** (`{agent.user_id}`{absence}){description}")
    return "\n".join(lines)


def _describe_cost(job: Mapping[str, Any]) -> str:
    """Return nothing if the job's task has reported no cost."""
    amount = job.get("task_cost")
    if amount is None:
        return ""
    text = format_cost(amount, has_unpriced=job["has_unpriced"], is_guess=job["is_guess"])
    return f"cost so far: {text}"


def _describe_job(job: Mapping[str, Any]) -> str:
    cost = _describe_cost(job)
    cause = job.get("waits_for") or ""
    state = _STATES.get(job["state"], "waiting" if cause else "working")
    if cause == wait_causes.Cause.AUTOMATIC_RETRY:
        when = "when its turn comes"
        if job["retry_in_s"] > 0:
            when = f"in {wait_causes.format_limit(job['retry_in_s'])}"
        return f"waiting for an automatic retry {when}" + (f" ({cost})" if cost else "")
    if cause in {wait_causes.Cause.ANSWER, wait_causes.Cause.CANCEL}:
        state = "waiting"
    age = f"{job['age_s']:.0f} s old"
    summary = f"{state} ({age}, {cost})" if cost else f"{state} ({age})"
    detail = wait_causes.TEXTS.get(cause) or job.get("step")
    return f"{summary}. {detail}" if detail else summary


def format_status(
    jobs: Sequence[Mapping[str, Any]], agents: Mapping[str, AgentProfile] | None = None
) -> str:
    if not jobs:
        return NO_REQUESTS
    names = {key: agent.name for key, agent in (agents or {}).items()}
    lines = ["Open requests:"]
    for number, job in enumerate(jobs, 1):
        name = names.get(job["ghost"], job["ghost"])
        sender = job["sender"].replace("`", "")  # a backtick would end the code span
        subject = f"{name} for `{sender}`"
        task = find_task(job.get("context_key"))
        if task and task.name != sender:
            subject += f", {task.name}"
        lines.append(f"{number}. {subject}: {_describe_job(job)}")
    return "\n".join(lines)
