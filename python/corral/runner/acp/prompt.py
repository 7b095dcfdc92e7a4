"""One request to an agent, from its start to its stop reason. Questions make it span turns."""

import asyncio
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Any, Literal

from corral.core.clock import mono_s
from corral.core.failures.kinds import is_model_error
from corral.core.shapes import read_text
from corral.core.wire import chats
from corral.runner.acp.output.transcript import Transcript
from corral.runner.acp.questions.allowances import Allowances
from corral.runner.acp.questions.approvals import Permission, find_plan
from corral.runner.acp.questions.open_questions import Question
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.replies.outcome import AgentError
from corral.runner.vendors.default import Mark, Vendor
from corral.runner.vendors.registry import has_mark

TRAILING_QUIET_S = 0.5
TRAILING_MAX_S = 3.0

_ACTIONS = ("tool_call", "tool_call_update", "plan")
_OUTPUTS = ("agent_message_chunk", "agent_thought_chunk", *_ACTIONS)


class State(Enum):
    STARTING = auto()  # not sent yet
    CONFIRMING = auto()  # not sent until a person approves it
    WITHDRAWN = auto()  # cancelled before it was sent
    RUNNING = auto()  # also while it waits for an answer
    CANCELLING = auto()
    ENDED = auto()
    CANCELLED = auto()
    UNCOLLECTED = auto()  # ended, and then cancelled before a turn collected its reply


_AFTER_CANCEL = {
    State.STARTING: State.WITHDRAWN,
    State.CONFIRMING: State.WITHDRAWN,
    State.RUNNING: State.CANCELLING,
    State.ENDED: State.CANCELLED,
}


@dataclass(slots=True, eq=False)
class Prompt:
    transcript: Transcript
    asker: bytes | None = None
    chat: chats.Chat = field(default_factory=chats.Chat)
    state: State = State.STARTING
    task: asyncio.Task[None] | None = None
    result: str | AgentError | None = None  # the stop reason, once it has ended
    denied: bool = False  # one of its tool calls was denied
    follow_up: PrepareRequest | None = None  # the words of a denial or an answer, to be sent next
    allowances: Allowances = field(default_factory=Allowances)
    instructions: set[str] = field(default_factory=set)  # those that its asker has read in full
    schedule_context: object = None  # an answer has none of its own
    updates: int = 0  # thoughts included
    last_chunk: dict[str, Any] = field(default_factory=dict)
    # An agent may finish a cycle of its own before it starts on the prompt.
    own_cycle: Literal["possible", "ended", "none"] = "none"
    turn: str = ""  # the one that sent it
    is_steered: bool = False  # it was sent a correction
    outputs: int = 0  # the updates that come from a model
    is_end_reported: bool = False  # by a sign, which can follow its response
    has_delegated: bool = False  # it has started a subagent
    expects_reply: bool = False  # it was sent, is no command, and no tool has run
    may_work_unseen: bool = False  # it was sent to an agent that may not report its tool calls
    is_command: bool = False  # it was sent as a slash command

    @property
    def is_running(self) -> bool:
        """Whether the agent has the prompt, and has not responded."""
        return self.state in (State.RUNNING, State.CANCELLING)

    @property
    def is_cancelled(self) -> bool:
        return self.state not in _AFTER_CANCEL  # its keys are the states before a cancel

    @property
    def has_stop_reason(self) -> bool:
        """Whether the prompt has ended without an error."""
        return isinstance(self.result, str)

    @property
    def expects_failure(self) -> bool:
        """Whether the next sign of a failed turn is about this prompt."""
        return (self.is_running or isinstance(self.result, AgentError)) and not self.is_end_reported

    @property
    def is_uncollected(self) -> bool:
        return self.state is State.UNCOLLECTED

    @property
    def has_failed_before_work(self) -> bool:
        """Whether the agent could not use its model, and has reported nothing but that error."""
        if self.may_work_unseen:
            return False
        if not isinstance(self.result, AgentError) or not is_model_error(self.result.failure.kind):
            return False
        text = read_text(self.last_chunk).strip()
        if text and text in self.result.diagnosis:  # the agent also wrote the error as a message
            return self.outputs == 1
        return self.outputs == 0

    def set_expectations(self, vendor: Vendor, *, is_command: bool) -> None:
        """Decide what the agent's silence will mean. Call this just before the prompt is sent."""
        self.is_command = is_command
        self.may_work_unseen = not vendor.reports_all_calls
        self.expects_reply = vendor.reports_all_calls and not is_command

    def pass_on_reply(self, transcript: Transcript, max_bytes: int) -> None:
        """Begin the next prompt's transcript with this one's reply, if no turn has collected it."""
        if self.is_uncollected and (earlier := self.transcript.read_end(max_bytes)):
            transcript.note("The agent finished the previous request with this text.")
            transcript.add_paragraph(f"{earlier}\n\n---")

    def mark_sent(self) -> None:
        """Start on the request or its follow-up, which inherits no allowance."""
        self.state = State.RUNNING
        self.last_chunk = {}
        self.allowances = Allowances()

    def mark_cancelled(self) -> None:
        self.state = _AFTER_CANCEL.get(self.state, self.state)
        self.follow_up = None

    def mark_ended(self) -> None:
        self.state = State.CANCELLED if self.is_cancelled else State.ENDED

    def mark_read(self, question: Question) -> None:
        """Stop repeating what a question showed. Only an answer proves that it was posted.

        A chat keeps its messages. Other clients may read only the latest, so they get all text.
        """
        if not (self.chat.place or self.chat.one_off):
            return
        pending = question.permission
        pending.was_read = True
        self.transcript.remove_posted(question.explanation)
        if isinstance(pending, Permission):
            pending.known_instructions.update(pending.list_instructions())
            self.transcript.remove_posted(find_plan(pending.tool_call))

    def apply_update(self, update: dict[str, Any]) -> None:
        if update.get("sessionUpdate") == "agent_message_chunk":
            self.last_chunk = update
        self.transcript.update(update)
        self.allowances.observe(update)
        if has_mark(update, Mark.DELEGATION):
            self.has_delegated = True
        if update.get("sessionUpdate") in _ACTIONS:
            self.expects_reply = False
        self.updates += 1
        if update.get("sessionUpdate") in _OUTPUTS:
            self.outputs += 1

    async def wait_for_trailing_text(self) -> None:
        """After a premature response, wait until the agent has answered and fallen silent."""
        deadline_s = mono_s() + TRAILING_MAX_S
        while mono_s() < deadline_s and not self.is_cancelled:
            updates = self.updates
            await asyncio.sleep(TRAILING_QUIET_S)
            if self.updates == updates and self.transcript.has_answer:
                return

    def complete_chat(self, request: PrepareRequest) -> PrepareRequest:
        """Give an answer this prompt's chat if it names none. It inherits no admin's rank."""
        if request.chat is not None or request.approval is None:
            return request
        chat_json = replace(self.chat, admin=False, retry=False).encode()
        return replace(request, chat=chat_json.encode())
