"""Prepare the right kind of run for a request, and write its record."""

import asyncio
import secrets
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from itertools import chain
from pathlib import Path
from typing import TYPE_CHECKING
from weakref import WeakSet, WeakValueDictionary

from corral.core import logs
from corral.core.chat.commands import DIFF, HANDOFF, TAKEBACK
from corral.core.diagnosis.findings import Finding
from corral.core.errors import CorralError
from corral.core.system.mounts import is_usable_folder
from corral.core.wire import attachments, issues
from corral.core.wire.status_facts import NO_FAILURE, Failure
from corral.core.wire.steering import STEER_ID
from corral.runner.environment import Inheritance
from corral.runner.network.plan import Egress
from corral.runner.protocol.messages import (
    CHANNEL_BUSY,
    Clones,
    PrepareRequest,
    Progress,
    RunnerEvent,
    RunPhase,
    RunState,
)
from corral.runner.protocol.names import source_of
from corral.runner.protocol.plan import (
    AcpPlan,
    EchoPlan,
    ExecPlan,
    MetadataError,
    Plan,
    TamqPlan,
    agent_environment,
    run_environment,
)
from corral.runner.replies.outcome import FOLDER_MISSING
from corral.runner.replies.redaction import Secrets
from corral.runner.runs.exec_run import EchoRun, ExecRun, RefusedRun, reply_at_once
from corral.runner.sandbox.confinement import LIVE_SESSION, UNAVAILABLE, Grant
from corral.runner.spending.sources import Countings
from corral.runner.storage.directories import Channel, TurnFiles, remove_tree
from corral.runner.storage.limits import find_damage
from corral.runner.supervision import reboots
from corral.runner.supervision.cgroup import CgroupRoot
from corral.runner.supervision.launcher import Launcher
from corral.runner.supervision.reboots import Shutdown
from corral.runner.supervision.store import RecordStore, RunRecord
from corral.runner.tasks import report_errors
from corral.runner.voice import audio, voice_texts

# Each agent has a runner, so that loads the ACP client and most kinds of run only if it needs them.
if TYPE_CHECKING:
    from corral.core.control_socket import Handler
    from corral.runner.acp.retention import Retention
    from corral.runner.acp.source import AcpSource
    from corral.runner.disk.watch import DiskWatch
    from corral.runner.disk.writers import Work
    from corral.runner.handoff.desk import Desk
    from corral.runner.homes.registry import Homes
    from corral.runner.runs.acp_run import AcpRun
    from corral.runner.runs.kinds import Run
    from corral.runner.runs.transcriber import Transcriber

RUNS_MAX = 1024
FDS_PER_RUN = 6
FDS_RESERVED = 64
NO_HANDOFF = b"This agent has no hand-off. That needs Claude or Codex, started with `corral up`."
_OWN_RUNS = (DIFF, HANDOFF, TAKEBACK)  # commands that need no warm agent

_log = logs.get("cowboy.runner")


def _has_own_run(request: PrepareRequest) -> bool:
    """Whether it is a command that needs no warm agent. An answer never is."""
    return request.order.last_command in _OWN_RUNS and request.approval in (None, STEER_ID)


def _refuse_follow_up(request: PrepareRequest, on_over: Callable[[], None]) -> EchoRun:
    from corral.runner.follow.turns import format_refusal

    return reply_at_once(format_refusal(request).encode(), on_over)


class RefusedError(Exception):
    """The run was not prepared. The message is the reason sent to the daemon."""


@dataclass(frozen=True, slots=True)
class Started:
    run: Run
    record: RunRecord


class Starter:
    """``runs_max`` is the number of runs that the descriptor limit allows, up to ``RUNS_MAX``."""

    def __init__(
        self,
        agent: str,
        plans: Mapping[str, Plan],
        store: RecordStore,
        boot: str,
        cgroup_root: CgroupRoot | None,
        channels: Path | None = None,
        inheritance: Inheritance | None = None,
    ) -> None:
        self._inheritance = inheritance or Inheritance()
        self._agent = agent
        self._plans = plans
        self._store = store
        self._channels = channels
        self._warned_of_channels = False
        self._launcher = Launcher(
            store, boot, cgroup_root, self._inheritance.directory, self._inheritance.sandbox
        )
        spare_fds = self._launcher.nofile_hard - FDS_RESERVED
        self.runs_max = max(1, min(RUNS_MAX, spare_fds // FDS_PER_RUN))
        self._retentions: dict[str, Retention] = {}  # of exec sources that have homes
        self._sweepers: list[asyncio.Task[None]] = []
        self._exec_runs: WeakValueDictionary[str, ExecRun] = WeakValueDictionary()  # by session
        self._homes: Homes | None = None
        self._open_homes()
        self._countings = Countings(agent, plans, channels, self._launcher.network)
        self._acp_sources = self._create_acp_sources()
        self._acp_runs: WeakSet[AcpRun] = WeakSet()
        self._programs: WeakSet[ExecRun] = WeakSet()
        self._disk_watch: DiskWatch | None = None
        for source in self._acp_sources.values():
            source.on_background_work = self.watch_disk
        self._desks: dict[str, Desk] = {}  # by source
        self._listings: dict[bool, asyncio.Task[None]] = {}  # by whether they have sizes
        self._secrets: dict[str, Secrets] = {}  # by source
        self._variables: dict[str, str] = {}  # from which they were collected
        self._transcribers: dict[str, Transcriber] = {}  # by source
        if channels is not None:
            self._create_transcribers(self._scratch(channels))
            remove_tree(self._scratch(channels))  # left by a killed runner

    def _create_transcribers(self, scratch: Path) -> None:
        for source, plan in self._plans.items():
            if isinstance(plan, ExecPlan | AcpPlan) and plan.voice.command:
                from corral.runner.runs.transcriber import Transcriber

                transcriber = Transcriber(plan.voice, plan.environment, self._launcher, scratch)
                self._transcribers[source] = transcriber

    def _open_homes(self) -> None:
        sandbox = self._launcher.sandbox
        if not (sandbox and sandbox.plan.homes and self._channels):
            return
        from corral.runner.acp.retention import Retention
        from corral.runner.homes.registry import Homes

        acp_plans = [plan for plan in self._plans.values() if isinstance(plan, AcpPlan)]
        projects = [project for plan in acp_plans for project in plan.projects.values()]
        homes = Homes(self._agent, sandbox.plan.homes, self._launcher, sandbox, projects)
        self._homes = homes
        self._launcher.homes = homes
        for source, plan in self._plans.items():
            if isinstance(plan, ExecPlan):
                self._retentions[source] = Retention(
                    self._agent, source, self._channels, self._has_run, self._has_run, homes
                )

    def _has_run(self, channel: Channel) -> bool:
        run = self._exec_runs.get(channel.session)
        return run is not None and run.result is None

    def _create_acp_sources(self) -> dict[str, AcpSource]:
        plans = {source: plan for source, plan in self._plans.items() if isinstance(plan, AcpPlan)}
        if not plans or self._channels is None:
            return {}
        from corral.runner.acp.source import AcpSource
        from corral.runner.checks.queue import CheckQueue
        from corral.runner.projects.attachments.provenance import Activity

        activity = Activity()  # sources can share a directory
        check_queue = CheckQueue()
        return {
            name: AcpSource(
                self._agent,
                name,
                plan,
                self._channels,
                self._launcher,
                activity,
                self._countings.find(name),
                check_queue,
            )
            for name, plan in plans.items()
        }

    @property
    def warm_leaders(self) -> set[int]:
        """Pids of the ACP agents, which outlive their runs, and of the transcribers."""
        owners: list[AcpSource | Desk | Transcriber] = [*self._acp_sources.values()]
        owners += self._desks.values()
        owners += self._transcribers.values()
        pids: set[int] = set()
        for owner in owners:
            pids.update(owner.leaders)
        return pids

    def watch_disk(self) -> None:
        """Watch the free space until no agent works any more."""
        if self._channels is None or not (self._acp_sources or self._programs):
            return
        if self._disk_watch is None:
            from corral.runner.disk.watch import DiskWatch

            self._disk_watch = DiskWatch(self._channels, self._list_work)
        self._disk_watch.wake()

    def list_disk_faults(self) -> list[Finding]:
        return self._disk_watch.list_faults() if self._disk_watch else []

    def list_forge_faults(self) -> list[Finding]:
        followers = [source.follower for source in self._acp_sources.values() if source.follower]
        return [fault for follower in followers for fault in follower.list_faults()]

    def list_price_warnings(self) -> list[Finding]:
        return self._countings.list_warnings()

    def list_script_warnings(self) -> list[Finding]:
        warnings = []
        for source in self._acp_sources.values():
            warnings += source.projects.script_failures.list_warnings()
        return warnings

    def _list_work(self) -> list[Work]:
        works: list[Work] = [run for run in self._programs if run.phase is RunPhase.RUNNING]
        for source in self._acp_sources.values():
            from corral.runner.runs.writing_work import list_work

            works += list_work(source, self._acp_runs)
        return works

    def open_desk(self, source: str) -> dict[str, Handler]:
        """Allow hand-offs for an ACP source, and return the handlers for the owner's commands."""
        if source not in self._acp_sources or self._channels is None:
            return {}
        from corral.runner.handoff.desk import Desk
        from corral.runner.handoff.handlers import DeskHandlers

        self._desks[source] = Desk(self._acp_sources[source], self._channels, self._launcher)
        return DeskHandlers(self._desks[source], self._inheritance.reload).table()

    def withdraw_question(self, turn: str) -> None:
        """Deny the permission request that was this turn's reply, if it is still open."""
        if source := self._acp_sources.get(source_of(turn)):
            source.pool.withdraw(turn)

    def send_late_output(self, send: Callable[[RunnerEvent], None]) -> None:
        """Start sending ACP agents' late output and expiring files. Close orphaned questions."""
        for source in self._acp_sources.values():
            source.spool.start(send)
            source.unanswered.recover()
            if source.follower:
                source.follower.start()
        of_sources = [source.retention for source in self._acp_sources.values()]
        for retention in [*of_sources, *self._retentions.values()]:
            self._sweepers.append(report_errors(asyncio.create_task(retention.keep_sweeping())))
        self._sweepers += self._countings.start_sweeping()

    def forget_late_output(self, turn: str) -> None:
        if source := self._acp_sources.get(source_of(turn)):
            source.spool.forget(turn)

    def read_work(self, turn: str) -> bytes:
        """Return the stored list of an ACP turn's tool calls."""
        source = self._acp_sources.get(source_of(turn))
        return source.work.read(turn) if source else b""

    def read_failure(self, turn: str) -> Failure:
        """Return whether a dead runner's turn may be continued."""
        source = self._acp_sources.get(source_of(turn))
        return source.work.read_mark(turn) if source and source.plan.auto_continue else NO_FAILURE

    def send_lost_state(
        self, state: RunState, send: Callable[[RunState], None], *, is_stop: bool
    ) -> None:
        if source := self._acp_sources.get(source_of(state.turn)):
            send = partial(source.push_lines.send_lost_state, send=send, is_stop=is_stop)
        self._countings.send_lost_state(source_of(state.turn), state, send)

    def expect_restart(self) -> None:
        for source in self._acp_sources.values():
            source.expect_shutdown(Shutdown.RESTART)

    def expect_switch(self) -> None:
        for source in self._acp_sources.values():
            source.expect_shutdown(Shutdown.SWITCH)

    def check_for_reboot(self) -> None:
        """Count the machine's orderly shutdown as a restart. Call it before the runs stop."""
        sources = [source for source in self._acp_sources.values() if source.plan.auto_continue]
        if sources and reboots.is_machine_stopping():
            for source in sources:
                source.expect_shutdown(Shutdown.REBOOT)

    def forget_work(self, turn: str) -> None:
        if source := self._acp_sources.get(source_of(turn)):
            source.forget_work(turn)
        if counting := self._countings.find(source_of(turn)):
            counting.forget_turn(turn)

    def send_clones(self, send: Callable[[Clones], None], *, sizes: bool = False) -> None:
        """Inspect the clones in the background. Concurrent requests share one response."""

        async def inspect_and_send() -> None:
            sources = self._acp_sources.values()
            lists = await asyncio.gather(*(source.list_clones(sizes=sizes) for source in sources))
            send(Clones(tuple(chain.from_iterable(lists)), sizes))

        if sizes not in self._listings or self._listings[sizes].done():
            self._listings[sizes] = report_errors(asyncio.create_task(inspect_and_send()))

    async def close(self) -> None:
        """Stop the warm ACP agents, and any inspection of their clones."""
        if self._disk_watch is not None:
            self._disk_watch.close()
        for sweeper in self._sweepers:
            sweeper.cancel()
        for listing in list(self._listings.values()):
            listing.cancel()
            await asyncio.wait([listing])
        await asyncio.gather(*(source.close() for source in self._acp_sources.values()))

    def start(
        self,
        request: PrepareRequest,
        on_over: Callable[[], None],
        on_progress: Callable[[Progress], None] = lambda _: None,
    ) -> Started:
        """Prepare a run. Raises `RefusedError` or `OSError` and then leaves nothing behind.

        ``on_over`` is called once, when the run is over and its result is set.
        """
        plan = self._plans.get(request.source)
        record = self._launcher.record(request.turn, request.attempt, secrets.token_hex(16))
        desk = self._desks.get(request.source)
        self._check_records(plan, request)
        home = self._admit_follow_up(request)
        if home is None:
            self._store.save(record)
            return Started(_refuse_follow_up(request, on_over), record)
        if refusal := self._refuse_continuation(request):
            self._store.save(record)
            return Started(reply_at_once(refusal.encode(), on_over, RefusedRun), record)
        if run := self._start_query(request, on_over):
            self._store.save(record)
            return Started(run, record)
        self._admit_issue(request)
        if desk and (reason := desk.admit(request)):
            raise RefusedError(reason)
        try:
            self._assign_home(plan, request, home)
            match plan:
                case None:
                    raise RefusedError("source_unknown")
                case EchoPlan():
                    self._store.save(record)
                    return Started(EchoRun(plan, request.prompt, on_over), record)
                case AcpPlan() if _has_own_run(request):
                    return Started(self._start_command(request, record, on_over), record)
                case TamqPlan() if self._launcher.sandbox:
                    raise RefusedError(LIVE_SESSION)
                case TamqPlan():
                    from corral.runner.runs.wake import TamqRun

                    self._store.save(record)
                    return Started(TamqRun(plan, request, on_over, on_progress), record)
                case AcpPlan() if request.approval == STEER_ID:
                    from corral.runner.runs.steering_run import SteeringRun

                    source = self._admit_to_pool(request)
                    self._store.save(record)
                    return Started(SteeringRun(source, request, on_over), record)
                case AcpPlan() | ExecPlan() if self._needs_voice_run(plan, request):
                    return self._start_voice(plan, request, record, on_over, on_progress)
                case AcpPlan() | ExecPlan():
                    run, record = self._start_agent(plan, request, record, on_over, on_progress)
                    return Started(run, record)
        except (MetadataError, attachments.AttachmentError) as error:
            raise RefusedError(f"metadata_invalid: {error}") from error

    def adopt_wake(self, turn: str, attempt: int, on_over: Callable[[], None]) -> Started | None:
        """Create a run whose only purpose is to withdraw this attempt's wake.

        None when the turn's source wakes no session. Raises `OSError` as `start` does.
        """
        plan = self._plans.get(source_of(turn))
        if not isinstance(plan, TamqPlan):
            return None
        from corral.runner.runs.wake import TamqRun

        request = PrepareRequest(
            turn=turn,
            attempt=attempt,
            source=source_of(turn),
            prompt=b"",
            entry="",
            sender=None,
            channel=None,
            session="",
            resumed=False,
            traceparent=None,
            waited_ms=1,  # so that the run counts the wake as possibly sent
        )
        record = self._launcher.record(turn, attempt, secrets.token_hex(16))
        self._store.save(record)
        return Started(TamqRun(plan, request, on_over), record)

    def _check_records(self, plan: Plan | None, request: PrepareRequest) -> None:
        if self._channels and isinstance(plan, ExecPlan | AcpPlan):
            channel = Channel(self._channels, request.session, f"{self._agent}.{request.source}")
            check_homes = self._homes.check_names if self._homes else None
            if reason := find_damage(channel, request, check_homes):
                raise RefusedError(reason)

    def _admit_follow_up(self, request: PrepareRequest) -> str | None:
        """Return a follow-up's home, or None if it must not run. Any other request gets ""."""
        if not request.origin.pull or request.approval is not None:
            return ""
        source = self._acp_sources.get(request.source)
        if source is None or source.follower is None:
            return None
        return source.follower.admit_turn(source.find_channel(request.session), request)

    def _admit_issue(self, request: PrepareRequest) -> None:
        """Set up the conversation of an issue task, before anything asks for its project."""
        source = self._acp_sources.get(request.source)
        if source and (assignment := request.origin.issue):
            channel = source.find_channel(request.session)
            place = channel.find_place(request.origin.place)
            source.issues.prepare_conversation(channel, place, assignment)

    def _assign_home(self, plan: Plan | None, request: PrepareRequest, given: str) -> None:
        homes = self._homes
        if not (homes and self._channels and isinstance(plan, ExecPlan | AcpPlan)):
            return
        source = self._acp_sources.get(request.source)
        if source and request.approval is not None and not _has_own_run(request):
            return  # it goes to a turn that has its home
        self._reload_variables()
        channel = Channel(self._channels, request.session)
        name = given or homes.choose(channel, request)
        if source and name != homes.read_name(channel) and source.roster.has_process(channel):
            source.pool.leave_home(channel)
            raise RefusedError(CHANNEL_BUSY)
        if reason := homes.check_login(name, plan):
            raise RefusedError(reason)
        if retention := self._retentions.get(request.source):
            retention.register(channel, request)
        homes.assign(name, channel, request, plan)

    def _find_resident(self, request: PrepareRequest) -> Channel | None:
        """Return the request's channel if it has been given a home."""
        if not (self._homes and self._channels):
            return None
        channel = Channel(self._channels, request.session)
        return channel if self._homes.read_name(channel) else None

    def _find_transcriber(
        self, plan: ExecPlan | AcpPlan, request: PrepareRequest
    ) -> Transcriber | None:
        transcriber = self._transcribers.get(request.source)
        if transcriber is None:
            return None
        plan, launcher = self._launcher.enter_home(plan, self._find_resident(request))
        return transcriber.enter_home(plan.environment, launcher)

    def _start_command(
        self, request: PrepareRequest, record: RunRecord, on_over: Callable[[], None]
    ) -> Run:
        source = self._acp_sources.get(request.source)
        if source is None:
            raise RefusedError("channels_dir_unusable: not set")
        self._reload_variables()  # their secrets must stay out of a patch
        self._check_metadata(source, request)
        self._store.save(record)
        if request.order.last_command is DIFF:
            from corral.runner.runs.diff_run import DiffRun

            return DiffRun(source, request, on_over)
        if desk := self._desks.get(request.source):
            from corral.runner.runs.handoff_run import HandoffRun

            return HandoffRun(desk, request, on_over)
        return reply_at_once(NO_HANDOFF, on_over)

    def _start_query(self, request: PrepareRequest, on_over: Callable[[], None]) -> Run | None:
        """Return the run of a query about pull requests, issues or background work."""
        source = self._acp_sources.get(request.source)
        if source is None or request.approval != STEER_ID:
            return None
        from corral.runner.runs.queries import start_query

        def choose_home() -> str:
            channel = source.find_channel(request.session)
            return self._homes.choose(channel, request) if self._homes else ""

        if request.prompt.startswith(issues.QUERY.encode()):
            self._reload_variables()  # it needs the token, or keeps secrets out of a patch
        return start_query(source, request, choose_home, on_over)

    def _refuse_continuation(self, request: PrepareRequest) -> str | None:
        """Return the reply to an automatic continuation that must not run, or None."""
        source = self._acp_sources.get(request.source)
        if source is None or request.approval is not None or not request.origin.start_by_ms:
            return None
        from corral.runner.acp.continuations import find_refusal

        desk = self._desks.get(request.source)
        is_in_terminal = desk is not None and desk.find_holder(request) is not None
        channel = source.find_channel(request.session)
        homes = self._launcher.homes
        return find_refusal(request, source.plan, channel, homes, is_in_terminal=is_in_terminal)

    def _needs_voice_run(self, plan: ExecPlan | AcpPlan, request: PrepareRequest) -> bool:
        """Without a transcriber, only a program's reply in a chat gets a remark from here."""
        if not request.attachments:
            return False
        if request.source in self._transcribers:
            return any(map(audio.is_audio, request.attached))
        if isinstance(plan, AcpPlan) or plan.voice.command is not None or request.chat is None:
            return False
        return voice_texts.has_voice_note(request.prompt, request.attachments)

    def _start_voice(
        self,
        plan: ExecPlan | AcpPlan,
        request: PrepareRequest,
        record: RunRecord,
        on_over: Callable[[], None],
        on_progress: Callable[[Progress], None],
    ) -> Started:
        from corral.runner.runs.voice_run import VoiceRun

        voice = VoiceRun(self._find_transcriber(plan, request), request, on_over, on_progress)
        run, record = self._start_agent(
            plan, request, record, voice.on_agent_over, voice.on_agent_progress
        )
        voice.attach(run)
        return Started(voice, record)

    def _start_agent(
        self,
        plan: ExecPlan | AcpPlan,
        request: PrepareRequest,
        record: RunRecord,
        on_over: Callable[[], None],
        on_progress: Callable[[Progress], None],
    ) -> tuple[ExecRun | AcpRun, RunRecord]:
        if self._launcher.sandbox:
            self._launcher.sandbox.update_resolver()
        if isinstance(plan, ExecPlan):
            self._reload_variables()
            return self._start_exec(plan, request, record, on_over, on_progress)
        from corral.runner.runs.acp_run import AcpRun

        if request.approval is None:  # an answer starts no process
            self._reload_variables()
        source = self._admit_to_pool(request)
        self._store.save(record)
        run = AcpRun(source, request, on_over, on_progress)
        self._acp_runs.add(run)
        return run, record

    def _reload_variables(self) -> None:
        try:
            self._inheritance.reload()
        except CorralError as error:
            reason = "a secret file or variable is missing or unusable; ask the operator"
            raise RefusedError(reason) from error

    def _check_sandbox(self, launcher: Launcher) -> None:
        try:
            if launcher.sandbox:
                launcher.sandbox.check()
        except CorralError as error:
            raise RefusedError(UNAVAILABLE) from error

    def _admit_to_pool(self, request: PrepareRequest) -> AcpSource:
        """Return the request's source if its pool accepts it now. Raises `RefusedError`."""
        source = self._acp_sources.get(request.source)
        if source is None:
            raise RefusedError("channels_dir_unusable: not set")
        if reason := source.pool.refusal(request):
            raise RefusedError(reason)
        self._check_metadata(source, request)
        return source

    def _check_metadata(self, source: AcpSource, request: PrepareRequest) -> None:
        """Validate now: after `go` it is too late to refuse."""
        agent_environment(source.plan, self._agent, request, "")
        _ = request.attached  # raises if the attachments are malformed

    def _start_exec(
        self,
        plan: ExecPlan,
        request: PrepareRequest,
        record: RunRecord,
        on_over: Callable[[], None],
        on_progress: Callable[[Progress], None],
    ) -> tuple[ExecRun, RunRecord]:
        plan, launcher = self._launcher.enter_home(plan, self._find_resident(request))
        self._check_sandbox(launcher)
        directory = launcher.directory
        if directory is not None and not is_usable_folder(directory):
            raise RefusedError(FOLDER_MISSING)
        environment = run_environment(plan, self._agent, request, record.token)
        files, variables = self._create_files(request, record.token)
        writable = [directory] if directory else []
        egress = Egress()
        if files:
            writable += files.directories
            egress = Egress(refused=files.refused)
        count = self._countings.open_count(plan, request, on_progress)
        if count is not None:
            egress = egress._replace(meter=count.spec)
        exceeded = self._launcher.limits.watch()
        try:
            child, containment, record = launcher.launch(
                record, plan.command, environment | variables, grant=Grant(writable, egress=egress)
            )
        except OSError:
            if files is not None:
                files.remove()
            raise
        to_redact = self._collect_secrets(request.source, plan) if plan.redact_secrets else None
        run = ExecRun(
            plan,
            request.prompt,
            child,
            containment,
            on_over,
            files=files,
            exceeded=exceeded,
            secrets=to_redact,
            list_processes=containment.list_processes,
            count=count,
        )
        self._exec_runs[request.session] = run
        self._programs.add(run)
        return run, record

    def _collect_secrets(self, source: str, plan: ExecPlan) -> Secrets:
        """Return the source's secrets, cached until the inherited variables change."""
        if self._homes:  # each has other login files
            return Secrets(plan.environment)
        if self._variables != self._inheritance.variables:
            self._variables = dict(self._inheritance.variables)
            self._secrets.clear()
        if source not in self._secrets:
            self._secrets[source] = Secrets(plan.environment)
        return self._secrets[source]

    def _create_files(
        self, request: PrepareRequest, token: str
    ) -> tuple[TurnFiles | None, dict[bytes, bytes]]:
        """Create a run's directories. A run without attachments can do without them."""
        attached = request.attached
        reason: str | None = "not set"
        root = self._channels
        if root is not None:
            files = TurnFiles(Channel(root, request.session), self._scratch(root), token)
            try:
                transcribed = request.source in self._transcribers
                return files, files.create(attached, transcribed=transcribed)
            except OSError as error:
                files.remove()
                reason = error.strerror
            if not self._warned_of_channels:
                self._warned_of_channels = True
                _log.warning("channels_dir_unusable", path=str(root), error=reason)
        if attached:
            raise RefusedError(f"channels_dir_unusable: {reason}")
        return None, {}

    def _scratch(self, channels: Path) -> Path:
        return channels / f"turns-{self._agent}"
