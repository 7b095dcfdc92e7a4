"""Limit the number of one source's agent processes."""

from collections.abc import Callable
from dataclasses import dataclass

from corral.core.clock import mono_s
from corral.runner.acp.conversation import Conversation
from corral.runner.acp.machine import events, waits
from corral.runner.acp.questions import approvals
from corral.runner.acp.questions.unanswered import EVICTED, Unanswered
from corral.runner.acp.retention import Retention
from corral.runner.acp.roster import Roster
from corral.runner.projects.projects import Projects
from corral.runner.protocol.messages import AGENT_BUSY, CHANNEL_BUSY, QUESTIONS_OPEN, PrepareRequest
from corral.runner.protocol.plan import AcpPlan
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

QUESTION_SAFE_S = 600.0  # until then, no other conversation takes its process
REPLACED = "a new conversation has taken over its clone"
JOINED = "another person has come into this chat"


@dataclass(frozen=True, slots=True)
class Pool:
    """The limits on one source's agent processes. It admits requests, and evicts conversations."""

    agent: str
    plan: AcpPlan
    roster: Roster
    projects: Projects
    unanswered: Unanswered
    retention: Retention
    find_channel: Callable[[str], Channel]
    create_conversation: Callable[[Channel, PrepareRequest], Conversation]

    def refusal(self, request: PrepareRequest) -> str | None:
        """Return the refusal if the channel is occupied or no process can be freed, else None."""
        if self._is_stale_answer(request):
            return None  # it needs no process, and gets its notice at once
        # A predecessor must give up its clone, which it cannot do during a turn.
        predecessors = self._list_predecessors(request)
        if any(other.driver.state.is_claimed for other in predecessors):
            return AGENT_BUSY
        conversation = self.roster.open.get(request.session)
        if conversation is None:
            return self._refuse_new_process(request, predecessors)
        if conversation.driver.state.is_claimed:
            return CHANNEL_BUSY
        if waits.must_wait(conversation.driver.look(), request):
            conversation.driver.feed(events.RequestRefused(request))
            return CHANNEL_BUSY
        # While a question is open, other messages wait for its answer.
        if conversation.question is None or request.approval is not None:
            return None
        # A yes without the id decides nothing, but its sender should be told at once.
        is_from_asker = request.sender == conversation.question.asker
        if is_from_asker and approvals.is_bare(request.prompt, self.agent):
            return None
        return CHANNEL_BUSY

    def _refuse_new_process(
        self, request: PrepareRequest, predecessors: list[Conversation]
    ) -> str | None:
        """Return the refusal if no place is free, and `claim` could not free one."""
        replaceable = {*self._list_stoppable(), *predecessors, *self._list_parked()}
        if len(self.roster.open) - len(replaceable) < self.plan.processes_max:
            return None
        surplus = self._list_surplus_questions()
        if not surplus:
            return AGENT_BUSY
        is_task = request.origin.issue is not None and request.origin.issue.starts
        if _needs_agent(request) and (is_task or any(map(self._is_protected, surplus))):
            return QUESTIONS_OPEN
        return None

    def claim(self, request: PrepareRequest) -> Conversation | None:
        """Reserve the conversation of a turn that need not wait. None for a stale answer."""
        if self._is_stale_answer(request):
            return None
        channel = self.find_channel(request.session)
        if request.approval is None:
            self.retention.register(channel, request)
        if warm := self.roster.open.get(request.session):
            if warm.question is not None or not self._needs_new_process(warm, channel, request):
                warm.driver.feed(events.Claimed(request.turn))
                if warm.question is not None:  # from here on, it may have been approved
                    self.unanswered.remove(warm.question.approval_id)
                return warm
            warm.retire()
        self._retire_predecessors(request)
        if _needs_agent(request):
            for oldest in self._list_surplus_questions():
                if not self._is_protected(oldest):
                    oldest.retire_at_question(EVICTED)
        self._make_room()
        conversation = self.create_conversation(channel, request)
        self.roster.open[request.session] = conversation
        return conversation

    def _retire_predecessors(self, request: PrepareRequest) -> None:
        for predecessor in self._list_predecessors(request):
            if predecessor.question is None and predecessor.late.working:
                predecessor.retire(REPLACED)
            else:
                predecessor.retire_at_question(REPLACED)

    def withdraw(self, turn: str) -> None:
        """Deny the open question that was this turn's reply. An agent that stops in time stays."""
        self.unanswered.cancel(turn)
        for conversation in self.roster.open.values():
            question = conversation.question
            if question is not None and turn in (question.id, question.turn):
                if conversation.driver.state.is_claimed:  # by an answer, which must now fail
                    conversation.retire()
                else:
                    conversation.driver.feed(events.QuestionCancelled())
                return

    def _list_predecessors(self, request: PrepareRequest) -> list[Conversation]:
        """Return the other conversations that are in the clone which this request will enter."""
        if not self.plan.projects or request.approval is not None:
            return []
        order = request.order
        if order.project is None:
            enters = _needs_agent(request)
        else:
            enters = bool(self.projects.find_name(order.project))
        channel = self.find_channel(request.session)
        location = self.projects.locate(channel, request)
        if not (enters and location.branch):
            return []
        return [
            other
            for other in self.roster.open.values()
            if other.workplace.channel.directory != channel.directory
            and other.directory == location.directory
        ]

    def _is_stale_answer(self, request: PrepareRequest) -> bool:
        """Whether the request answers a question that is no longer open."""
        if request.approval is None:
            return False
        conversation = self.roster.open.get(request.session)
        if conversation is None or conversation.question is None:
            return True
        return request.approval != conversation.question.approval_id.encode()

    def _needs_new_process(
        self, warm: Conversation, channel: Channel, request: PrepareRequest
    ) -> bool:
        if warm.is_outdated():
            return True
        order = request.order
        if order.clears:
            return True
        if not order.project:
            return False
        return self.projects.locate(channel, request) != warm.workplace.location

    def leave_home(self, channel: Channel) -> None:
        """Stop a channel's processes, but let a turn finish."""
        for conversation in self.roster.list_in_channel(channel):
            if not conversation.has_turn:
                conversation.retire(JOINED if conversation.late.working else "")

    def _list_stoppable(self) -> list[Conversation]:
        return [other for other in self.roster.list_unclaimed() if other.question is None]

    def _is_protected(self, conversation: Conversation) -> bool:
        """Whether its question is too recent to be closed for another conversation's sake."""
        if conversation.question is None:
            return False
        asked_s = conversation.question.expires_at_s - self.plan.approval_timeout_s
        return mono_s() < asked_s + QUESTION_SAFE_S

    def _list_parked(self) -> list[Conversation]:
        """Return the issue tasks that wait for an answer without taking a place."""
        waiting = [
            other
            for other in self.roster.list_unclaimed()
            if other.question and other.workplace.channel.has_record(records.ISSUE)
        ]
        return waiting[: self.plan.processes_max]

    def _list_surplus_questions(self) -> list[Conversation]:
        """If waiting questions fill `processes_max`, return the oldest, enough to free a place."""
        parked = self._list_parked()
        deadlines = {
            conversation: conversation.question.expires_at_s
            for conversation in self.roster.list_unclaimed()
            if conversation.question and conversation not in parked
        }
        newest_first = sorted(deadlines, key=lambda waiting: deadlines[waiting], reverse=True)
        return newest_first[self.plan.processes_max - 1 :]

    def _make_room(self) -> None:
        """Stop idle agents first, then those with background work beyond `background_max`."""
        while stoppable := self._list_stoppable():
            idle = [other for other in stoppable if not other.late.working]
            spared = min(len(stoppable) - len(idle), self.plan.background_max)
            spared += len(self._list_parked())
            if len(self.roster.open) - spared < self.plan.processes_max:
                return
            if idle:
                next(filter(_is_forge_work, idle), idle[0]).retire()
            else:
                reason = "other conversations needed its place; see background_max"
                stoppable[0].retire(reason)


def _is_forge_work(conversation: Conversation) -> bool:
    """Whether it is an issue task's or a pull request's, where nobody waits for a quick reply."""
    channel = conversation.workplace.channel
    return channel.has_record(records.ISSUE) or channel.has_record(records.FOLLOW_UP)


def _needs_agent(request: PrepareRequest) -> bool:
    order = request.order
    return order.needs_process or bool(request.files and not order.calls)
