"""The content of one request to an agent. Its phase is in `machine.state.Request`."""

import asyncio
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from corral.core.failures.kinds import is_model_error
from corral.core.shapes import read_text
from corral.core.wire import chats
from corral.runner.acp.machine.state import PromptResult, Request, Uncollected
from corral.runner.acp.output.transcript import Transcript
from corral.runner.acp.questions.allowances import Allowances
from corral.runner.acp.questions.approvals import Permission, find_plan
from corral.runner.acp.questions.open_questions import Question
from corral.runner.protocol.messages import PrepareRequest
from corral.runner.replies.outcome import AgentError

_ACTIONS = ("tool_call", "tool_call_update", "plan")
_OUTPUTS = ("agent_message_chunk", "agent_thought_chunk", *_ACTIONS)


class Expectations(NamedTuple):
    """What decides the meaning of the agent's silence, once a prompt is sent."""

    is_command: bool  # it is a slash command
    may_work_unseen: bool  # the agent may not report its tool calls


@dataclass(slots=True, eq=False)
class Prompt:
    """What one request has collected so far. Only the machine writes `status`."""

    transcript: Transcript
    status: Request
    turn: str = ""  # the one that sent it
    task: asyncio.Task[None] | None = None
    expectations: Expectations | None = None
    allowances: Allowances = field(default_factory=Allowances)
    instructions: set[str] = field(default_factory=set)  # those that its asker has read in full
    schedule_context: object = None  # an answer has none of its own
    last_chunk: dict[str, Any] = field(default_factory=dict)
    updates: int = 0  # thoughts included
    outputs: int = 0  # the updates that come from a model
    actions: int = 0  # its tool calls, plans and requests for permission

    @property
    def asker(self) -> bytes | None:
        return self.status.sender

    @property
    def chat(self) -> chats.Chat:
        return self.status.chat

    @property
    def result(self) -> PromptResult:
        """The stop reason or error, or None until it has ended."""
        return self.status.result

    @property
    def follow_up(self) -> PrepareRequest | None:
        return self.status.follow_up

    @property
    def is_running(self) -> bool:
        return self.status.is_running

    @property
    def is_cancelled(self) -> bool:
        return self.status.is_cancelled

    @property
    def is_uncollected(self) -> bool:
        return isinstance(self.status.phase, Uncollected)

    @property
    def is_answered_by_corral(self) -> bool:
        """Whether Corral wrote all of its reply, as for `!usage`."""
        return self.expectations is None and not self.transcript.has_agents_words

    @property
    def expects_reply(self) -> bool:
        """Whether it was sent, is no command, and no tool can have run."""
        sent = self.expectations
        if sent is None or self.actions:
            return False
        return not (sent.is_command or sent.may_work_unseen)

    @property
    def has_failed_before_work(self) -> bool:
        """Whether the agent could not use its model, and has reported nothing but that error."""
        if self.expectations and self.expectations.may_work_unseen:
            return False
        if not isinstance(self.result, AgentError) or not is_model_error(self.result.failure.kind):
            return False
        text = read_text(self.last_chunk).strip()
        if text and text in self.result.diagnosis:  # the agent also wrote the error as a message
            return self.outputs == 1
        return self.outputs == 0

    def pass_on_reply(self, transcript: Transcript, max_bytes: int) -> None:
        """Begin the next prompt's transcript with this one's reply, if no turn has collected it."""
        if self.is_uncollected and (earlier := self.transcript.read_end(max_bytes)):
            transcript.note("The agent finished the previous request with this text.")
            transcript.add_quote(f"{earlier}\n\n---")

    def begin_exchange(self) -> None:
        """Start on the request or its follow-up, which inherits no allowance."""
        self.last_chunk = {}
        self.allowances = Allowances()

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
        if update.get("sessionUpdate") in _ACTIONS:
            self.actions += 1
        self.updates += 1
        if update.get("sessionUpdate") in _OUTPUTS:
            self.outputs += 1

    def complete_chat(self, request: PrepareRequest) -> PrepareRequest:
        """Give an answer this prompt's chat if it names none. It inherits no admin's rank."""
        if request.chat is not None or request.approval is None:
            return request
        chat_json = replace(self.chat, admin=False, retry=False).encode()
        return replace(request, chat=chat_json.encode())
