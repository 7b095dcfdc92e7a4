"""Build the sender of room notices, and the parts that feed it, from the bridge's settings."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial

from corral.bridge.a2a.queries import Queries
from corral.bridge.intake.notices.background.notices import WorkNotices
from corral.bridge.intake.notices.command_replies import AgentProfile
from corral.bridge.intake.notices.pull_overview import PullOverview
from corral.bridge.intake.notices.room_notices import RoomNotices
from corral.bridge.issues.blocker_watch import BlockerWatch
from corral.bridge.issues.command import IssueCommand
from corral.bridge.issues.comments.publisher import CommentPublisher
from corral.bridge.issues.drops.command import DropCommand
from corral.bridge.issues.fallback import Fallbacks
from corral.bridge.issues.looks import IssueLooks
from corral.bridge.issues.pull_search import PullChecker
from corral.bridge.issues.scheduler import IssueScheduler
from corral.bridge.issues.summaries import Summaries
from corral.bridge.issues.terms import TermsReader
from corral.bridge.limits import Policy
from corral.bridge.matrix.addresses import resolve_room
from corral.bridge.matrix.client import MatrixRooms
from corral.bridge.matrix.directory import RoomDirectory
from corral.bridge.settings import AgentSettings, BridgeSettings
from corral.bridge.worker_options import describe_waits


def build_notices(
    settings: BridgeSettings,
    policy: Policy,
    queries: Queries,
    rooms: MatrixRooms,
    directory: RoomDirectory,
) -> RoomNotices:
    profiles = _list_profiles(settings, rooms)
    notices = RoomNotices(queries.ledger, rooms, directory, policy, profiles, cards=queries.cards)
    notices.order_per_conversation = settings.order == "conversation"
    notices.time_zone = settings.budgets.time_zone
    notices.waits = describe_waits(settings)
    is_admin = make_power_check(rooms, settings.cancel_power_level)
    names = {key: profiles[key].name for key in settings.agents}
    notices.work = WorkNotices(
        queries=queries, client=rooms, policy=policy, names=names, is_admin=is_admin
    )
    notices.pulls = PullOverview(queries=queries, directory=directory, policy=policy, names=names)
    notices.issue_command = IssueCommand(
        queries=queries, directory=directory, policy=policy, names=names
    )
    notices.drop_command = DropCommand(
        queries=queries,
        client=rooms,
        directory=directory,
        can_encrypt=settings.encryption,
        policy=policy,
        names=names,
    )
    return notices


def build_issue_loops(
    settings: BridgeSettings, policy: Policy, queries: Queries, notices: RoomNotices
) -> list[Callable[[asyncio.Event], Coroutine[None, None, None]]]:
    """Return the loops that advance issue tasks. Each works while its event is set."""
    checker = PullChecker(queries, settings.agents)
    comments = CommentPublisher(queries, settings.agents, bool(settings.operator), notices.wake.set)

    def wake_senders() -> None:
        notices.wake.set()
        checker.wake.set()

    summaries = Summaries(queries, settings.agents, settings.budgets.time_zone, wake_senders)

    def wake_all() -> None:
        wake_senders()
        summaries.wake.set()
        comments.wake.set()

    scheduler = IssueScheduler(
        ledger=queries.ledger,
        agents=queries.agents,
        ghosts=settings.agents,
        limits=settings.limits,
        concurrency=settings.concurrency,
        order_per_conversation=settings.order == "conversation",
        noticed=wake_all,
    )
    fallbacks = _build_fallbacks(settings, policy, queries, notices)
    blockers = BlockerWatch(IssueLooks(queries), settings.agents, notices.wake.set)
    return [scheduler.run, checker.run, summaries.run, fallbacks.run, blockers.run, comments.run]


def _build_fallbacks(
    settings: BridgeSettings, policy: Policy, queries: Queries, notices: RoomNotices
) -> Fallbacks:
    return Fallbacks(
        ledger=queries.ledger,
        settings=settings,
        terms=TermsReader(queries, notices.directory),
        resolve_room=partial(resolve_room, notices.client, notices.directory),
        refusal=policy.access_refusal,
        names={key: _choose_name(key, agent) for key, agent in settings.agents.items()},
        noticed=notices.wake.set,
    )


def make_power_check(
    rooms: MatrixRooms, level: int | None
) -> Callable[[str, str], Awaitable[bool]] | None:
    """Whether a user's power level in a room is at least `level`."""
    if level is None:
        return None

    async def ask(room_id: str, user: str) -> bool:
        actual = await rooms.power_level(room_id, user)
        return actual is not None and actual >= level

    return ask


def _list_profiles(settings: BridgeSettings, rooms: MatrixRooms) -> dict[str, AgentProfile]:
    profiles = {
        key: AgentProfile(rooms.user_id(key), _choose_name(key, agent), agent.description)
        for key, agent in settings.agents.items()
    }
    removed = {key: AgentProfile(rooms.user_id(key), key) for key in settings.removed_ghosts}
    return profiles | removed


def _choose_name(key: str, agent: AgentSettings) -> str:
    """An account is mentioned by its display name or its own name, never by its agent's key."""
    if agent.account and not agent.display_name:
        return agent.account[1:].partition(":")[0]
    return agent.display_name or agent.localpart or key
