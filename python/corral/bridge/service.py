"""Assemble and run the bridge: intake, worker, Matrix client and A2A client."""

import asyncio
import contextlib
import dataclasses
import functools
import signal
import time
from collections import ChainMap
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from typing import TYPE_CHECKING, Any, Final

from aiohttp import web

from corral.bridge import ids, periodic
from corral.bridge.a2a.agent_cards import AgentCards
from corral.bridge.a2a.agents import HttpAgents
from corral.bridge.a2a.queries import Queries
from corral.bridge.account.ownership import Ownership
from corral.bridge.account.service import AccountIntake, locate_homeserver, record_accounts
from corral.bridge.account.session import Account, open_accounts
from corral.bridge.alerts.lost_access import LostAccess
from corral.bridge.alerts.operator_room import OperatorRoom
from corral.bridge.alerts.outages import Outages
from corral.bridge.alerts.probes import Probes
from corral.bridge.alerts.watch import AlertWatch
from corral.bridge.appservice import server
from corral.bridge.appservice.name_refresh import NameRefresh
from corral.bridge.errors import LedgerError
from corral.bridge.intake import catchup
from corral.bridge.intake.addressing import Addressing
from corral.bridge.intake.catchup import CatchUp
from corral.bridge.intake.membership.invites import InviteHandler
from corral.bridge.intake.notices.room_notices import RoomNotices
from corral.bridge.intake.parsing import events
from corral.bridge.intake.parsing.mentions import Ghosts
from corral.bridge.intake.rooms.lookups import Lookups
from corral.bridge.intake.stages.loops import LoopBreaker
from corral.bridge.intake.timed_retries import admit_retry, read_request
from corral.bridge.issues.forge_watch import ForgeWatch
from corral.bridge.issues.label_owners import LabelOwners
from corral.bridge.issues.terms import TermsReader
from corral.bridge.ledger import restores
from corral.bridge.ledger.database import (
    Ledger,
    Target,
    check_sessions,
    connection,
    faults_named,
    migrate,
)
from corral.bridge.ledger.leader_lock import Replica
from corral.bridge.ledger.operators import declared
from corral.bridge.ledger.operators.metrics import JobMetrics
from corral.bridge.ledger.operators.room_names import REFRESH_PATH
from corral.bridge.ledger.queue import automatic_retries
from corral.bridge.ledger.transactions import conversations
from corral.bridge.ledger.transactions.admission import LedgerAdmission
from corral.bridge.ledger.worker_lock import Session
from corral.bridge.matrix.activity import Activity
from corral.bridge.matrix.addresses import find_latest_chat, resolve_room
from corral.bridge.matrix.client import UNSUPPORTED, MatrixRooms, Pinged
from corral.bridge.matrix.client import Options as RoomsOptions
from corral.bridge.matrix.directory import RoomDirectory
from corral.bridge.matrix.messages import RoomContents
from corral.bridge.notice_setup import build_issue_loops, build_notices, make_power_check
from corral.bridge.ports import Forbidden, Joined, JoinResult, Limited, Unreachable
from corral.bridge.scheduler.automatic_retries import AutomaticRetries
from corral.bridge.scheduler.declared import DeclaredSchedules
from corral.bridge.scheduler.left_chats import LeftChats
from corral.bridge.scheduler.loop import Scheduler
from corral.bridge.settings import BridgeSettings
from corral.bridge.webhooks.deliveries import load_hooks
from corral.bridge.webhooks.rooms import HookRooms
from corral.bridge.webhooks.server import WebhookServer
from corral.bridge.worker.coordinator import Clients, Coordinator
from corral.bridge.worker.job.homeserver import Homeserver
from corral.bridge.worker.late_tasks.late_output import LateWatcher
from corral.bridge.worker_options import agent_targets, job_policy
from corral.core import logs
from corral.core.backoff import Backoff
from corral.core.errors import CorralError, UnavailableError
from corral.core.ids import new_uuid
from corral.core.metrics import Metrics
from corral.core.notify import Notifier
from corral.core.sqlfiles import load_sql
from corral.core.system.allocator import keep_releasing_memory
from corral.core.system.garbage import limit_collections

if TYPE_CHECKING:
    from corral.bridge.encryption.service import Encryption

SQL: Final = load_sql("corral.bridge", "sql/health.sql")
MIGRATE_PAUSE_MAX_S: Final = 5.0
GC_AFTER_OBJECTS: Final = 10_000
POOL_SPARE: Final = 4  # in addition to one connection per running job
POOL_MAX: Final = 24

_log = logs.get("bridge.service")
Loop = Callable[[], Coroutine[Any, Any, None]]


def users(settings: BridgeSettings) -> events.Users:
    localparts = {localpart: key for key, localpart in settings.ghosts.items()}
    names = rooms_options(settings).names
    ghosts = dataclasses.replace(Ghosts.of(settings.server_name, localparts), names=names)
    own = set(ghosts.by_user)
    if not settings.has_accounts:
        own.add(f"@{settings.sender_localpart}:{settings.server_name}")
    return events.Users(ghosts, frozenset(own))


def rooms_options(
    settings: BridgeSettings, accounts: Mapping[str, Account] | None = None
) -> RoomsOptions:
    return RoomsOptions(
        homeserver=settings.homeserver_url,
        server_name=settings.server_name,
        appservice_id=settings.appservice_id,
        as_token=settings.as_token.get_secret_value(),
        ghosts=settings.ghosts,
        names={
            key: agent.display_name for key, agent in settings.agents.items() if agent.display_name
        },
        timeout_s=settings.request_timeout_s,
        avatars={key: agent.avatar for key, agent in settings.agents.items() if agent.avatar},
        join_on_demand=False,
        sender_localpart="" if accounts else settings.sender_localpart,
        accounts=accounts or {},
        catch_up_age_max_s=settings.catch_up_age_max_s,
    )


@contextlib.asynccontextmanager
async def open_rooms(settings: BridgeSettings) -> AsyncIterator[MatrixRooms]:
    """Yield a client for a command. With accounts it uses the stored tokens and never logs in."""
    target = Target(settings.database.get_secret_value(), settings.database_pooled)
    async with Ledger(target, 1) as ledger:
        settings = await locate_homeserver(settings, ledger, discover=False)
        async with (
            open_accounts(settings, ledger) as accounts,
            MatrixRooms(rooms_options(settings, accounts)) as rooms,
        ):
            yield rooms


async def _accept_invitation(
    rooms: MatrixRooms, directory: RoomDirectory, intake: server.Intake, ghost: str, room_id: str
) -> JoinResult:
    """Join, then admit the messages written since the invitation: no transaction has them."""
    with intake.joins.hold_room(room_id):
        joined = await rooms.accept(ghost, room_id)
        directory.invalidate(room_id)
        if isinstance(joined, Joined) and not rooms.options.accounts:  # whose sync has them
            early = await rooms.since_invitation(ghost, room_id)
            if isinstance(early, list):
                with contextlib.suppress(CorralError):  # the periodic catch-up finds them later
                    await intake.catch_up(early)
    return joined


class Bridge:
    """One bridge process. It can stop at any time: open jobs resume from the ledger."""

    def __init__(
        self,
        settings: BridgeSettings,
        *,
        notifier: Notifier | None = None,
        database_timeout_s: float | None = None,
    ) -> None:
        self.settings = settings
        self._database_timeout_s = database_timeout_s
        self.notifier = notifier or Notifier.from_environment()
        self.target = Target(settings.database.get_secret_value(), settings.database_pooled)
        self.metrics = Metrics("bridge")
        self.counts = JobMetrics(
            self.metrics, settings.budgets, settings.agents, settings.watched_disks
        )
        self.replica = Replica(self.target, self._on_role_change)
        self._outages = Outages(settings)
        self._ledger: Ledger | None = None
        self._encryption: Encryption | None = None
        self._coordinator: Coordinator | None = None
        self._access = settings.intake_policy()  # until the ledger's users are known
        self._users = users(settings)
        self._card_prompt_limits: dict[str, int] = {}
        rules = settings.room_rules()
        # A configured limit wins over a card's. `HttpAgents` fills in the cards' limits later.
        prompt_limits = ChainMap(dict(rules.prompt_max_bytes), self._card_prompt_limits)
        self._rules = dataclasses.replace(rules, prompt_max_bytes=prompt_limits)
        self._hooks = load_hooks(settings.webhooks)
        self._directory: RoomDirectory | None = None
        self._rejected_ghosts: set[str] = set()
        self._sessions: Mapping[str, Account] = {}
        self._accounts: AccountIntake | None = None

    async def run(self) -> None:
        """Serve until SIGTERM or SIGINT, then drain."""
        stop = asyncio.Event()
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, stop.set)
        serving = asyncio.create_task(self._serve(stop))
        stopping = asyncio.create_task(stop.wait())
        # A signal during startup stops the process at once. Later, it drains first.
        await asyncio.wait({serving, stopping}, return_when=asyncio.FIRST_COMPLETED)
        if not serving.done() and self._coordinator is None:
            serving.cancel()
        stopping.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await serving

    async def _serve(self, stop: asyncio.Event) -> None:
        settings = self.settings
        if settings.encryption_key is not None:
            ids.FINGERPRINT_KEY.set(settings.encryption_key.get_secret_value().encode())
        await self._migrate()
        admission = LedgerAdmission(
            self.target,
            settings.limits,
            epochs=settings.txn_conflict == "epoch",
            by_power=settings.cancel_power_level is not None,
            denied=self.counts.count_denial,
        )
        agents = HttpAgents(agent_targets(settings), prompt_limits=self._card_prompt_limits)
        size = min(POOL_MAX, settings.concurrency + POOL_SPARE)
        try:
            async with (
                Ledger(self.target, size) as ledger,
                self._matrix_client(ledger) as rooms,
            ):
                self._ledger = ledger
                directory = RoomDirectory(rooms)
                activity = Activity(rooms)
                self._directory = directory
                homeserver = Homeserver(
                    rooms,
                    directory,
                    activity,
                    self._rules,
                    self.replica.active.is_set,
                    self._access,
                )
                self._coordinator = Coordinator(
                    ledger,
                    lambda heard: Session(self.target, heard),
                    Clients(agents, rooms, RoomContents(), homeserver),
                    job_policy(settings),
                    concurrency=settings.concurrency,
                    claim_interval_s=settings.claim_interval_s,
                    retention_h=settings.tombstone_retention_h,
                    counts=self.counts,
                )
                intake, loops = self._build_intake(admission, ledger, rooms, directory, agents)
                loops.append(self._build_late_watcher(ledger, agents, rooms, directory))
                app = self._build_application(intake, ledger, rooms, directory)
                async with self._serve_webhooks(ledger, rooms, directory) as upkeep:
                    with contextlib.closing(activity):
                        await self._run_loops(stop, self._coordinator, app, loops + upkeep)
                if settings.operator:
                    await self._outages.record_stop(ledger)
        finally:
            await agents.close()
            await admission.close()

    @contextlib.asynccontextmanager
    async def _matrix_client(self, ledger: Ledger) -> AsyncIterator[MatrixRooms]:
        settings = await record_accounts(self.settings, ledger)
        self.settings = settings
        async with open_accounts(settings, ledger, may_log_in=True) as accounts:
            for account in accounts.values():
                account.guard = Ownership(account, ledger)
            options = rooms_options(settings, accounts)
            self._sessions = accounts
            if not settings.encryption:
                async with MatrixRooms(options) as rooms:
                    yield rooms
                return
            from corral.bridge.encryption.rooms import EncryptingRooms
            from corral.bridge.encryption.service import Encryption, key_clients

            unwelcome = self._access.unwelcome
            async with key_clients(settings, accounts) as clients:
                self._encryption = Encryption(settings, ledger, clients, self.metrics, unwelcome)
                await self._encryption.check_key()
                async with EncryptingRooms(options, self._encryption) as rooms:
                    yield rooms

    @contextlib.asynccontextmanager
    async def _serve_webhooks(
        self, ledger: Ledger, rooms: MatrixRooms, directory: RoomDirectory
    ) -> AsyncIterator[list[Loop]]:
        """Listen if there are webhooks, and yield their background loops."""
        if not (self._hooks and self.settings.takes_transactions):
            yield []
            return
        hook_rooms = HookRooms(self.settings.webhooks, ledger, rooms, directory)
        webhooks = WebhookServer(self.settings, self._hooks, ledger, hook_rooms, self.metrics)
        webhooks.prompt_limits = self._rules.prompt_max_bytes
        async with webhooks.listen():
            yield [webhooks.run]

    def _build_application(
        self, intake: server.Intake, ledger: Ledger, rooms: MatrixRooms, directory: RoomDirectory
    ) -> web.Application:
        ghosts = list(rooms.options.ghosts)
        names = NameRefresh(ledger, directory, ghosts, self.replica.active.is_set)
        app = intake.application()
        app.router.add_post(REFRESH_PATH, names.handle)
        return app

    def _build_scheduler(
        self, notices: RoomNotices, addressing: Addressing, admission: LedgerAdmission
    ) -> list[Loop]:
        """Schedules run in the process that accepts transactions."""
        settings = self.settings
        ledger = notices.ledger
        active = self.replica.active
        resolve = functools.partial(resolve_room, notices.client, notices.directory)
        schedules = DeclaredSchedules(ledger, settings.schedules, settings.time_zone, resolve)
        retry = functools.partial(admit_retry, addressing, admission)
        scheduler = Scheduler(
            ledger,
            settings.limits,
            self.metrics,
            noticed=notices.wake.set,
            admit_retry=retry,
            automatic_retries=AutomaticRetries(
                ledger, settings.limits, functools.partial(read_request, addressing)
            ),
            order_per_conversation=settings.order == "conversation",
        )
        loops: list[Loop] = [
            lambda: schedules.run(active),
            lambda: scheduler.run(active, schedules.current),
        ]
        if settings.has_accounts:
            left = LeftChats(ledger, notices.client, notices.directory, notices.wake.set)
            loops.append(lambda: left.run(active))
        return loops

    def _build_watchers(self, notices: RoomNotices, intake: server.Intake) -> list[Loop]:
        """Alerts are kept by the process that accepts transactions."""
        settings = self.settings
        active = self.replica.active
        ledger = notices.ledger
        client = notices.client
        directory = notices.directory
        lost_access = LostAccess(settings, ledger, directory)
        loops: list[Loop] = [lambda: periodic.retry(lost_access.report, Backoff(1, 60))]
        if settings.operator:
            room = OperatorRoom(settings.operator, ledger, client, directory, self._accounts)
            probes = Probes(
                settings,
                self.target,
                ledger,
                client,
                directory,
                lambda: self._list_problems(intake),
                self._accounts,
            )
            watch = AlertWatch(settings, ledger, room, notices.wake.set, probes, self._outages)
            loops.append(lambda: watch.run(active))
        elif settings.heartbeat_url:
            _log.warning("heartbeat_url is not requested without an operator")
        return loops

    def _list_problems(self, intake: server.Intake) -> list[str]:
        problems = list(intake.warnings())
        if self._rejected_ghosts:
            problems.append("ghost_not_ours")
        return problems

    def _build_late_watcher(
        self, ledger: Ledger, agents: HttpAgents, rooms: MatrixRooms, directory: RoomDirectory
    ) -> Loop:
        settings = self.settings
        refusal = self._access.access_refusal
        queries = Queries(ledger, agents, AgentCards(agents))
        owners = LabelOwners(
            defaults={agent: settings.find_only_person(agent) for agent in settings.agents},
            resolve_room=functools.partial(find_latest_chat, rooms, directory),
            refusal=refusal,
            plain_direct_chats=settings.plain_direct_chats,
            terms=TermsReader(queries, directory),
        )
        forge = ForgeWatch(queries, settings.agents)
        watcher = LateWatcher(ledger, agents, settings.limits, refusal, self.counts, owners, forge)
        # A guess from the settings. The watcher fetches the cards of these agents at once.
        gateways = {
            key
            for key, agent in settings.agents.items()
            if agent.idempotent or agent.url.startswith("unix:")
        }
        return lambda: watcher.run(settings.agents, self.replica.active, gateways)

    def _build_intake(
        self,
        admission: LedgerAdmission,
        ledger: Ledger,
        rooms: MatrixRooms,
        directory: RoomDirectory,
        agents: HttpAgents,
    ) -> tuple[server.Intake, list[Loop]]:
        """Build the intake and the background loops that belong to it."""
        settings = self.settings
        cards = AgentCards(agents)
        store = conversations.Conversations(ledger)
        policy = self._access
        queries = Queries(ledger, agents, cards)
        notices = build_notices(settings, policy, queries, rooms, directory)
        lookups = Lookups(rooms, directory, store)
        addressing = Addressing(self._users, policy, self._rules, store, lookups, cards, queries)
        joining: InviteHandler = InviteHandler(
            rooms,
            policy,
            rooms.options.ghosts,
            accept=lambda ghost, room: _accept_invitation(rooms, directory, intake, ghost, room),
            decline=None if settings.has_accounts else rooms.decline,  # it costs an event
        )
        hs_token = "" if settings.has_accounts else settings.hs_token.get_secret_value()
        intake: server.Intake = server.Intake(
            server.Options(hs_token, settings.transaction_max_bytes),
            admission=admission,
            users=self._users,
            policy=policy,
            metrics=self.metrics,
            ready=self.ready,
            invited=joining.enqueue,
            accepting=self.replica.active.is_set,
            powerful=make_power_check(rooms, settings.cancel_power_level),
            addressing=addressing,
            noticed=notices.wake.set,
            encrypted=self._encryption.queue if self._encryption else None,
            loops=LoopBreaker(self._users.own, settings.loop_turns, settings.loop_gap_s),
        )
        active = self.replica.active
        loops: list[Loop] = [joining.run, lambda: notices.run(active)]
        loops.append(lambda: self._prepare_ghosts(rooms))
        if settings.has_accounts:
            loops += self._build_account_intake(ledger, intake, joining)
        else:
            loops += self._build_catch_up(rooms, intake, joining)
        loops += self._build_scheduler(notices, addressing, admission)
        issue_loops = build_issue_loops(settings, policy, queries, notices)
        loops += [functools.partial(run, active) for run in issue_loops]
        loops += self._build_watchers(notices, intake)
        if encryption := self._encryption:
            loops.append(lambda: encryption.run(active, rooms.prepare, intake.admit_events))
        return intake, loops

    def _build_catch_up(
        self, rooms: MatrixRooms, intake: server.Intake, joining: InviteHandler
    ) -> list[Loop]:
        settings = self.settings
        options = catchup.Options(
            interval_s=settings.catch_up_interval_s,
            age_max_s=settings.catch_up_age_max_s,
            own=self._users.own,
            active=self.replica.active.is_set,
        )
        catch_up = CatchUp(
            rooms, list(settings.agents), options, admit=intake.catch_up, invited=joining.enqueue
        )

        def list_warnings() -> list[str]:
            warnings = []
            if catch_up.is_failing:
                warnings.append("catch_up_failing")
            if joining.failing:
                warnings.append("join_failing")
            return warnings

        intake.heard = catch_up.record_delivered
        intake.warnings = list_warnings
        return [catch_up.run, lambda: self._ping(rooms)]

    def _build_account_intake(
        self, ledger: Ledger, intake: server.Intake, joining: InviteHandler
    ) -> list[Loop]:
        devices = self._encryption.account_devices if self._encryption else {}
        accounts = AccountIntake(
            self.settings,
            ledger,
            self._sessions,
            devices,
            intake.admit_synced,
            joining.enqueue,
        )
        self._accounts = accounts

        def list_warnings() -> list[str]:
            warnings = list(accounts.list_warnings())
            if joining.failing:
                warnings.append("join_failing")
            return warnings

        intake.warnings = list_warnings
        return [lambda: accounts.run(self.replica.active)]

    async def _run_loops(
        self,
        stop: asyncio.Event,
        coordinator: Coordinator,
        app: web.Application,
        loops: list[Loop],
    ) -> None:
        loops = [
            self._run_replica,
            coordinator.run,
            self._feed_watchdog,
            *loops,
            keep_releasing_memory,
        ]
        async with self._listen(app), asyncio.TaskGroup() as group:
            tasks = [group.create_task(loop()) for loop in loops]
            # With its defaults, the collector would run three times per 100-event transaction.
            limit_collections(GC_AFTER_OBJECTS)
            await stop.wait()
            self.notifier.stopping()
            _log.info("draining", jobs=coordinator.running)
            await coordinator.drain(self.settings.shutdown_timeout_s)
            for task in tasks:
                task.cancel()

    @contextlib.asynccontextmanager
    async def _listen(self, app: web.Application) -> AsyncIterator[None]:
        runner = server.runner(app)
        await runner.setup()
        try:
            host = self.settings.listen_host
            port = self.settings.listen_port
            try:
                await web.TCPSite(runner, host, port, reuse_address=True).start()
            except OSError as error:
                raise UnavailableError(
                    f"listen_port: cannot listen at {host}:{port}: {error.strerror}",
                    hint="check for another bridge on this port",
                ) from error
            yield
        finally:
            await runner.cleanup()

    async def _migrate(self) -> None:
        """Wait for the database and migrate it."""
        backoff = Backoff(0.1, MIGRATE_PAUSE_MAX_S)
        started_s = time.monotonic()
        while True:
            try:
                async with connection(self.target) as database:
                    await migrate(database)
                    with faults_named():
                        await database.execute(restores.SQL["detect"])
                        async with database.transaction():  # before intake, which may stop them
                            await automatic_retries.adopt_schedules(database)
                await declared.purge_removal_notices(self.target, self.settings.agents)
                known = await declared.read_users(self.target)
                self._access = self.settings.intake_policy(
                    created_users=[user_id for user_id, created in known.items() if created],
                )
                await check_sessions(self.target)
                return
            except LedgerError as error:
                timeout_s = self._database_timeout_s
                if timeout_s is not None and time.monotonic() - started_s >= timeout_s:
                    raise UnavailableError(
                        f"database unavailable for {timeout_s:g} s (--database-timeout): {error}"
                    ) from error
                _log.warning("database unavailable; retrying", code=error.code)
                await asyncio.sleep(backoff.next_s())

    async def _run_replica(self) -> None:
        """Compete for the intake lock, unless this process is only a worker."""
        if self.settings.takes_transactions:
            await self.replica.run()
        else:
            self.notifier.ready("works, and takes no transactions")
            _log.info("ready", takes_transactions=False)

    def _on_role_change(self, active: bool) -> None:
        """Report readiness to systemd. A standby counts as started."""
        status = "accepting transactions" if active else "standby: another replica is active"
        if self._directory is not None:
            self._directory.clear()  # a standby misses state events
        self.notifier.ready(status)
        if active:
            _log.info("ready", port=self.settings.listen_port)

    async def _ping(self, rooms: MatrixRooms) -> None:
        """Make the homeserver flush the transactions that it is holding back."""
        await self.replica.active.wait()
        backoff = Backoff(0.2, 30.0)
        while True:
            response = await rooms.ping(new_uuid())
            if isinstance(response, Pinged):
                break
            code = response.code
            if code in UNSUPPORTED and await rooms.is_available():
                _log.info("the homeserver has no appservice ping")
                return
            _log.warning("appservice ping failed; retrying", code=code)
            await asyncio.sleep(backoff.next_s())
        _log.info("appservice ping succeeded", duration_ms=response.duration_ms)

    async def _prepare_ghosts(self, rooms: MatrixRooms) -> None:
        """Create the ghosts before anyone invites them. A rejected ghost turns readiness off."""
        await self.replica.active.wait()
        await rooms.whoami()  # which registers the bridge's own user where that is needed
        backoff = Backoff(0.2, 30.0)
        waiting = list(self.settings.agents)
        while True:
            waiting = [ghost for ghost in waiting if not await self._prepare_ghost(rooms, ghost)]
            if not waiting:
                return
            await asyncio.sleep(backoff.next_s())

    async def _prepare_ghost(self, rooms: MatrixRooms, ghost: str) -> bool:
        """Return False if it should be retried."""
        problem = await rooms.prepare(ghost)
        self._rejected_ghosts.discard(ghost)
        if problem:
            if isinstance(problem, Forbidden):
                self._rejected_ghosts.add(ghost)
            _log.warning("ghost not ready", ghost=ghost, code=problem.code)
            return False
        if problem := await rooms.update_name(ghost):
            _log.warning("could not set the display name", ghost=ghost, code=problem.code)
            if isinstance(problem, Unreachable | Limited):
                return False
        if problem := await rooms.set_avatar(ghost):
            _log.warning("could not set the avatar", ghost=ghost, code=problem.code)
        return True

    async def _feed_watchdog(self) -> None:
        interval_s = self.notifier.watchdog_interval_s
        while interval_s is not None:
            self.notifier.watchdog()
            await asyncio.sleep(interval_s)

    async def ready(self) -> str | None:
        """Return why this process is not ready, or None. Serves `/readyz`."""
        coordinator = self._coordinator
        ledger = self._ledger
        if coordinator is None or ledger is None:
            return "starting"
        try:
            writable = await ledger.fetchval(SQL["probe"])
        except LedgerError:
            return "database_unavailable"
        if not writable:
            return "database_read_only"
        if self.settings.takes_transactions and not self.replica.active.is_set():
            return "another_replica_takes_transactions"
        if self._accounts and self.replica.active.is_set():
            reason = await self._accounts.explain_unready()
            if reason:
                return reason
        if self._rejected_ghosts:
            return "ghost_not_ready"
        if not coordinator.session.may_claim:
            return "worker_session_lost"
        if failing := coordinator.pauses.failing:
            return "homeserver_refuses_us" if "" in failing else "agent_refuses_us"
        return None if self.settings.takes_transactions else "takes_no_transactions"
