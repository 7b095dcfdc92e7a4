"""Assemble what one ACP source has: its clones, conversations, pushes and issue tasks."""

from collections.abc import Callable
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING

from corral.runner.acp.conversation import Conversation, Membership
from corral.runner.acp.output.push_lines import PushLines
from corral.runner.acp.output.retry_notes import ShownNotes
from corral.runner.acp.pool import Pool
from corral.runner.acp.questions.unanswered import RESTARTED, Unanswered
from corral.runner.acp.retention import Retention
from corral.runner.acp.roster import Roster
from corral.runner.acp.start_queue import StartQueue
from corral.runner.acp.tools import mcp
from corral.runner.acp.work.work_log import WorkStore
from corral.runner.acp.workplace import Workplace
from corral.runner.checks.queue import CheckQueue
from corral.runner.projects.attachments.provenance import Activity
from corral.runner.projects.checkouts import Checkouts
from corral.runner.projects.clones.clone_paths import locate_check_clone
from corral.runner.projects.projects import Projects
from corral.runner.projects.repositories.git import Git
from corral.runner.protocol.forge_route import ForgeRoute
from corral.runner.protocol.messages import (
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
    from corral.runner.checks.runs import CheckRunner
    from corral.runner.follow.follower import Follower
    from corral.runner.forge.push_reports import PushReports
    from corral.runner.issues.tasks import IssueTasks
    from corral.runner.spending.counting import Counting


class AcpSource:
    """The parts that one ACP source's runs share. `pool` decides which request gets a process."""

    def __init__(
        self,
        agent: str,
        name: str,
        plan: AcpPlan,
        channels: Path,
        launcher: Launcher,
        activity: Activity,
        counting: Counting | None,
        check_queue: CheckQueue,
    ) -> None:
        self.agent = agent
        self.name = name
        self.plan = plan
        self.shutdown = Shutdown.UNPLANNED
        self.limits = launcher.limits
        self.spool = Spool(agent, name, channels)
        self.unanswered = Unanswered(channels, channels / f"questions-{agent}" / name, self.spool)
        self.shown_notes = ShownNotes()
        self._channels = channels
        self._launcher = launcher
        self.work = WorkStore(channels / f"work-{agent}" / name)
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
        self._activity = activity
        directory = channels / f"checkouts-{agent}" / name
        self.checkouts = Checkouts(
            plan, directory, launcher, self.roster.is_busy, self.roster.vacate
        )
        self.git = self.checkouts.git
        self.projects = Projects(plan, self.checkouts, agent, _find_identity)
        self.retention = Retention(
            agent, name, channels, self.roster.has_process, self.roster.has_work, launcher.homes
        )
        self.retention.on_sweep = self._purge_expired
        self.checkouts.is_expendable = self._is_expendable
        self.pushes: PushReports | None = None
        self.follower: Follower | None = None
        self.check_runner: CheckRunner | None = None
        if any(plan.projects.get(project, {}).get("check") for project in plan.forges):
            self._open_checks()
        if plan.forges:
            self._open_forges(check_queue)
        self.push_lines = PushLines(agent, name, self.pushes, self.work, self.find_channel)
        if plan.forges:
            self.spool.complete = self.push_lines.complete_late
        self.pool = self._create_pool()

    def _create_pool(self) -> Pool:
        return Pool(
            agent=self.agent,
            plan=self.plan,
            roster=self.roster,
            projects=self.projects,
            unanswered=self.unanswered,
            retention=self.retention,
            find_channel=self.find_channel,
            create_conversation=self._create_conversation,
        )

    def _purge_expired(self) -> None:
        self.work.purge()
        self.checkouts.purge_expired()

    def _is_expendable(self, channel: Channel, project: str) -> bool:
        """Whether a conversation was a single run or an issue task, or its pull request ended."""
        if channel.has_record(records.ISSUE):
            return True
        if follow_up := channel.find_record(records.FOLLOW_UP):
            branch = follow_up["branch"]
            return self.follower is None or not self.follower.is_followed(project, branch)
        has_expired = not channel.has_record(records.PROJECT)  # only a single run's records do
        return has_expired or self.retention.is_one_off(channel)

    def _open_checks(self) -> None:
        from corral.runner.checks.runs import CheckRunner

        clone = locate_check_clone(self.plan, self._channels, self.agent, self.name)
        secret_files = mcp.list_secret_files(self.plan)
        self.check_runner = CheckRunner(self.plan, self._launcher, self.git, clone, secret_files)
        self.check_runner.on_start = self._report_background_work

    def _open_forges(self, check_queue: CheckQueue) -> None:
        from corral.runner.acp.busy_conversations import list_busy
        from corral.runner.checks.checker import Checker
        from corral.runner.checks.repository import CheckRepositories
        from corral.runner.follow.follower import Follower
        from corral.runner.forge.push_reports import PushReports
        from corral.runner.forge.records.pull_checks import locate_checks

        scope = (self.agent, self.name)
        checker = Checker(
            plan=self.plan,
            directory=locate_checks(self._channels, ".".join(scope)),
            repositories=CheckRepositories(scope, self.plan, self._channels, self.git),
            runner=self.check_runner,
            queue=check_queue,
        )
        self.pushes = PushReports(self.agent, self.plan, self._channels, self.git)
        self.follower = Follower(
            scope=scope,
            plan=self.plan,
            channels=self._channels,
            git=self.git,
            spool=self.spool,
            list_busy=lambda: list_busy(self.roster, self.projects),
            checker=checker,
        )
        self.pushes.on_message = self.follower.end_message
        self.pushes.on_cost = self.follower.record_cost

    @cached_property
    def issues(self) -> IssueTasks:
        from corral.runner.issues.tasks import IssueTasks

        return IssueTasks(self.agent, self.plan, self._channels, self.git, self._record_label_miss)

    def _record_label_miss(self, project: str, number: int) -> None:
        if self.follower is not None:
            self.follower.label_poller.record_miss(project, number)

    @property
    def leaders(self) -> set[int]:
        """Pids that only their own conversation may reap."""
        processes = [conversation.connection.process for conversation in self.roster.list_live()]
        return self.checkouts.leaders | {process.pid for process in processes if process}

    def find_conversation(self, session: str) -> Conversation | None:
        return self.roster.open.get(session)

    def list_open(self) -> list[Conversation]:
        return list(self.roster.open.values())

    def find_channel(self, session: str) -> Channel:
        return Channel(self._channels, session, f"{self.agent}.{self.name}")

    def locate_workplace(self, request: PrepareRequest) -> Workplace:
        """Return where the request would run. Nothing is created."""
        channel = self.find_channel(request.session)
        return Workplace(self.plan, channel, self.projects.locate(channel, request), self.projects)

    def _create_conversation(self, channel: Channel, request: PrepareRequest) -> Conversation:
        location = self.projects.locate(channel, request)
        workplace = Workplace(self.plan, channel, location, self.projects, self._activity)
        workplace.is_busy = lambda: self.roster.has_writers(workplace.directory)
        if self.follower is not None:
            workplace.is_followed = self.follower.is_followed
            workplace.on_base = partial(self.follower.check_base, channel)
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

    def _remove(self, conversation: Conversation, has_turn: bool) -> None:
        session = self.roster.mark_closing(conversation)
        closing = conversation.close()
        if conversation.late.enabled and not has_turn:  # otherwise a turn has a notice to send
            closing.add_done_callback(lambda _: self._post_pushes(conversation))
        closing.add_done_callback(lambda _: self.retention.expire(session))

    def _report_background_work(self) -> None:
        self.on_background_work()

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

    def expect_shutdown(self, shutdown: Shutdown) -> None:
        self.shutdown = max(self.shutdown, shutdown)

    async def close(self) -> None:
        if self.follower is not None:
            await self.follower.close()
        for conversation in list(self.roster.open.values()):
            conversation.retire_at_question(RESTARTED)
        await self.roster.wait_for_closing()
        if self.shutdown is Shutdown.REBOOT:
            self.work.flush_marks()

    async def list_clones(self, *, sizes: bool = False) -> list[Clone]:
        return await self.checkouts.list_clones(sizes=sizes)


async def _find_identity(git: Git, route: ForgeRoute) -> tuple[str, str]:
    from corral.runner.forge.setup.account import find_identity

    return await find_identity(git, route)
