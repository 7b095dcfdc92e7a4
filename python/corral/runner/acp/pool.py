"""The warm conversations of one source, bounded in number and idle time."""

from collections.abc import Callable
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from corral.core.clock import mono_s
from corral.runner.acp.conversation import Conversation, Membership
from corral.runner.acp.machine import events, waits
from corral.runner.acp.output.push_lines import PushLines
from corral.runner.acp.output.retry_notes import ShownNotes
from corral.runner.acp.questions import approvals
from corral.runner.acp.questions.unanswered import EVICTED, RESTARTED, Unanswered
from corral.runner.acp.retention import Retention
from corral.runner.acp.roster import Roster
from corral.runner.acp.start_queue import StartQueue
from corral.runner.acp.work.work_log import WorkStore
from corral.runner.acp.workplace import Workplace
from corral.runner.projects.checkouts import Checkouts
from corral.runner.projects.projects import Projects
from corral.runner.projects.provenance import Activity
from corral.runner.protocol.messages import (
    AGENT_BUSY,
    CHANNEL_BUSY,
    QUESTIONS_OPEN,
    Clone,
    PrepareRequest,
)
from corral.runner.protocol.plan import AcpPlan
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from corral.runner.storage.spool import Spool
from corral.runner.supervision.launcher import Launcher
from corral.runner.supervision.reboots import Shutdown

if TYPE_CHECKING:
    from corral.runner.follow.follower import Follower
    from corral.runner.forge.push_reports import PushReports
    from corral.runner.issues.tasks import IssueTasks
    from corral.runner.spending.counting import Counting

QUESTION_SAFE_S = 600.0  # until then, no other conversation takes its process
REPLACED = "a new conversation has taken over its clone"
JOINED = "another person has come into this chat"


class Pool:
    """The limits on one source's agent processes. It admits requests, and evicts conversations."""

    def __init__(
        self,
        agent: str,
        plan: AcpPlan,
        channels: Path,
        launcher: Launcher,
        source: str = "",
        activity: Activity | None = None,
        counting: Counting | None = None,
    ) -> None:
        self.plan = plan
        self.shutdown = Shutdown.UNPLANNED
        self.limits = launcher.limits
        self.spool = Spool(agent, source, channels)
        self.unanswered = Unanswered(channels, channels / f"questions-{agent}" / source, self.spool)
        self.shown_notes = ShownNotes()
        self.agent = agent
        self._channels = channels
        self._launcher = launcher
        self.work = WorkStore(channels / f"work-{agent}" / source)
        self.roster = Roster()
        self.on_background_work: Callable[[], None] = lambda: None
        self._membership = Membership(
            starts=StartQueue(),
            unanswered=self.unanswered,
            counting=counting,
            on_background_work=self._report_background_work,
            on_idle=self._post_pushes,
            on_session_freed=self.roster.free_session,
            on_close=self._remove,
        )
        self._scope = f"{agent}.{source}"
        self._activity = activity or Activity()
        directory = channels / f"checkouts-{agent}" / source
        self._checkouts = Checkouts(
            plan, directory, launcher, self.roster.is_busy, self.roster.vacate
        )
        self.git = self._checkouts.git
        self.projects = Projects(plan, self._checkouts, agent)
        self.retention = Retention(
            agent, source, channels, self.roster.has_process, self.roster.has_work, launcher.homes
        )
        self.retention.on_sweep = self._purge_expired
        self._checkouts.is_expendable = self._is_expendable
        self.pushes: PushReports | None = None
        self.follower: Follower | None = None
        if plan.forges:
            self._open_forges(source)
        self.push_lines = PushLines(agent, source, self.pushes, self.work, self.find_channel)
        if plan.forges:
            self.spool.complete = self.push_lines.complete_late

    def _purge_expired(self) -> None:
        self.work.purge()
        self._checkouts.kept_files.trim()

    def _is_expendable(self, channel: Channel, project: str) -> bool:
        """Whether a conversation was a single run or an issue task, or its pull request ended."""
        if channel.has_record(records.ISSUE):
            return True
        if branch := channel.read_record(records.FOLLOW_UP).get("branch"):
            return self.follower is None or not self.follower.is_followed(project, str(branch))
        has_expired = not channel.has_record(records.PROJECT)  # only a single run's records do
        return has_expired or self.retention.is_one_off(channel)

    def _open_forges(self, source: str) -> None:
        from corral.runner.acp.busy_conversations import list_busy
        from corral.runner.follow.follower import Follower
        from corral.runner.forge.push_reports import PushReports

        self.pushes = PushReports(self.agent, self.plan, self._channels, self.git)
        self.follower = Follower(
            scope=(self.agent, source),
            plan=self.plan,
            channels=self._channels,
            git=self.git,
            spool=self.spool,
            list_busy=lambda: list_busy(self.roster, self.projects),
        )
        self.pushes.on_message = self.follower.end_message
        self.pushes.on_cost = self.follower.record_cost

    @cached_property
    def issues(self) -> IssueTasks:
        from corral.runner.issues.tasks import IssueTasks

        return IssueTasks(self.agent, self.plan, self._channels, self.git)

    @property
    def leaders(self) -> set[int]:
        """Pids that only their own conversation may reap."""
        processes = [conversation.connection.process for conversation in self.roster.list_live()]
        return self._checkouts.leaders | {process.pid for process in processes if process}

    def find_conversation(self, session: str) -> Conversation | None:
        return self.roster.open.get(session)

    def list_open(self) -> list[Conversation]:
        return list(self.roster.open.values())

    def find_channel(self, session: str) -> Channel:
        return Channel(self._channels, session, self._scope)

    def locate_workplace(self, request: PrepareRequest) -> Workplace:
        """Return where the request would run. Nothing is created."""
        channel = self.find_channel(request.session)
        return Workplace(self.plan, channel, self.projects.locate(channel, request), self.projects)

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
            self.retire(warm)
        self._retire_predecessors(request)
        if _needs_agent(request):
            for oldest in self._list_surplus_questions():
                if not self._is_protected(oldest):
                    oldest.retire_at_question(EVICTED)
        self._make_room()
        conversation = self._create_conversation(channel, request)
        self.roster.open[request.session] = conversation
        return conversation

    def _retire_predecessors(self, request: PrepareRequest) -> None:
        for predecessor in self._list_predecessors(request):
            if predecessor.question is None and predecessor.late.working:
                self.retire(predecessor, REPLACED)
            else:
                predecessor.retire_at_question(REPLACED)

    def _create_conversation(self, channel: Channel, request: PrepareRequest) -> Conversation:
        location = self.projects.locate(channel, request)
        workplace = Workplace(self.plan, channel, location, self.projects, self._activity)
        workplace.is_busy = lambda: self.roster.has_writers(workplace.directory)
        if self.follower is not None:
            workplace.is_followed = self.follower.is_followed
        return Conversation(
            agent=self.agent,
            plan=self.plan,
            channel=channel,
            launcher=self._launcher,
            on_exit=lambda _: None,
            spool=self.spool,
            workplace=workplace,
            membership=self._membership,
        )

    def release(self, conversation: Conversation) -> None:
        """End a claim and start the approval timeout or the idle timeout."""
        conversation.release()

    def cancel(self, conversation: Conversation) -> None:
        """Close the open question and cancel its prompt. An agent that stops in time stays warm."""
        conversation.driver.feed(events.QuestionCancelled())

    def retire(self, conversation: Conversation, stopped_because: str = "") -> None:
        """Close a conversation, denying its open question. The session id stays on disk."""
        conversation.retire(stopped_because)

    def _remove(self, conversation: Conversation, has_turn: bool) -> None:
        session = self.roster.mark_closing(conversation)
        closing = conversation.close()
        if conversation.late.enabled and not has_turn:  # otherwise a turn has a notice to send
            closing.add_done_callback(lambda _: self._post_pushes(conversation))
        closing.add_done_callback(lambda _: self.retention.expire(session))

    def _report_background_work(self) -> None:
        self.on_background_work()

    async def stop(self, conversation: Conversation) -> None:
        """Retire a conversation and wait until its processes are gone."""
        await conversation.close()

    def withdraw(self, turn: str) -> None:
        """Deny the open question that was this turn's reply, if there is one."""
        self.unanswered.cancel(turn)
        for conversation in self.roster.open.values():
            question = conversation.question
            if question is not None and turn in (question.id, question.turn):
                if conversation.driver.state.is_claimed:  # by an answer, which must now fail
                    self.retire(conversation)
                else:
                    self.cancel(conversation)
                return

    def forget_work(self, turn: str) -> None:
        """Erase a turn's list of tool calls, unless its prompt goes on after a question."""
        self.shown_notes.erase_turn(turn)
        questions = (conversation.question for conversation in self.roster.open.values())
        if not any(question and question.id == turn for question in questions):
            self.work.remove(turn)

    def _post_pushes(self, conversation: Conversation) -> None:
        """Give a message to the pushes of work that has ended without one."""
        if self.pushes and self.pushes.has_news(conversation.workplace.channel):
            conversation.late.post_nothing()

    async def wait_for_closing(self) -> None:
        """Wait for closing processes, so that a new one overlaps with none of them."""
        await self.roster.wait_for_closing()

    def expect_shutdown(self, shutdown: Shutdown) -> None:
        self.shutdown = max(self.shutdown, shutdown)

    async def close(self) -> None:
        if self.follower is not None:
            await self.follower.close()
        for conversation in list(self.roster.open.values()):
            conversation.retire_at_question(RESTARTED)
        await self.wait_for_closing()
        if self.shutdown is Shutdown.REBOOT:
            self.work.flush_marks()

    async def list_clones(self, *, sizes: bool = False) -> list[Clone]:
        return await self._checkouts.list_clones(sizes=sizes)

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
                self.retire(conversation, JOINED if conversation.late.working else "")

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
                self.retire(next(filter(_is_forge_work, idle), idle[0]))
            else:
                reason = "other conversations needed its place; see background_max"
                self.retire(stoppable[0], reason)


def _is_forge_work(conversation: Conversation) -> bool:
    """Whether it is an issue task's or a pull request's, where nobody waits for a quick reply."""
    channel = conversation.workplace.channel
    return channel.has_record(records.ISSUE) or channel.has_record(records.FOLLOW_UP)


def _needs_agent(request: PrepareRequest) -> bool:
    order = request.order
    return order.needs_process or bool(request.files and not order.calls)
