"""Collect the facts that `doctor` checks from the ledger, the homeserver and the agents."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from itertools import product
from typing import Any, Final

from corral.bridge import service, worker_options
from corral.bridge.a2a import card_checks
from corral.bridge.account.doctor import check_accounts
from corral.bridge.account.invitations import check_invitations
from corral.bridge.diagnosis.checks import (
    COMMIT_TIMEOUT_S,
    NO_PING,
    HomeserverFacts,
    LedgerFacts,
    check_access,
    check_agent,
    check_homeserver,
    check_ledger,
    check_rooms,
    check_sharing,
)
from corral.bridge.diagnosis.faults import check_health
from corral.bridge.diagnosis.ledger_facts import SQL, read_facts
from corral.bridge.doctor.unattended import check_unattended
from corral.bridge.ledger.database import (
    Target,
    check,
    check_sessions,
    connection,
    faults_named,
)
from corral.bridge.matrix.client import UNSUPPORTED, MatrixRooms, Pinged
from corral.bridge.matrix.sync import News
from corral.bridge.ports import Forbidden, Problem
from corral.bridge.scheduler.doctor import diagnose_schedules
from corral.bridge.settings import BridgeSettings
from corral.core.diagnosis.findings import Finding, Level
from corral.core.errors import CorralError
from corral.core.ids import new_uuid

ROOMS_MAX: Final = 20


async def diagnose(settings: BridgeSettings, rooms: Sequence[str] = ()) -> list[Finding]:
    """Return all findings, in order. `rooms` are checked in addition to those with open jobs."""
    target = Target(settings.database.get_secret_value(), settings.database_pooled)
    ledger, agents = await asyncio.gather(ledger_facts(target), _check_agents(settings))
    checked = dict.fromkeys([*ledger.rooms, *product(rooms, settings.agents)])
    findings = list(
        check_ledger(
            ledger,
            room_capacity=settings.room_queue_capacity,
            capacity=settings.global_queue_capacity,
        )
    )
    if ledger.error is None:
        findings += check_access(settings.unset_access, settings.server_name)
        findings += await diagnose_schedules(target, settings.schedules)
        async with connection(target) as database:
            with faults_named():
                findings += await check_health(database, settings)

    if not settings.has_accounts:
        homeserver = await homeserver_facts(settings, list(checked))
        sender = f"@{settings.sender_localpart}:{settings.server_name}"
        findings += check_homeserver(homeserver, url=settings.homeserver_url, sender=sender)
    elif ledger.error is None:
        accounts = await check_accounts(settings, target)
        findings += accounts
        if any(finding.level is Level.FAULT and finding.code != "sync_gap" for finding in accounts):
            return findings + agents  # the remaining checks need a working account
        findings += await _check_account_rooms(settings, list(checked))
    if ledger.error is None:
        findings += await check_unattended(settings, target)
    if settings.encryption and ledger.error is None:
        from corral.bridge.encryption import doctor

        findings += await doctor.check_encryption(settings, target)
    return findings + agents


async def _check_agents(settings: BridgeSettings) -> list[Finding]:
    targets = worker_options.agent_targets(settings).values()
    examinations = await asyncio.gather(*(card_checks.check_agent(target) for target in targets))
    findings: list[Finding] = []
    for result in examinations:
        findings += check_agent(result)
        if result.card and result.card.shared_files:
            own = settings.agents[result.agent].allowed_senders
            findings += check_sharing(result.agent, settings.allowed_senders, own)
    return findings


# ---- the ledger -----------------------------------------------------------------------------


async def ledger_facts(target: Target) -> LedgerFacts:
    try:
        async with connection(target) as conn:
            await check(conn)
            await check_sessions(target)
            facts = await read_facts(conn, target)
            with faults_named():
                rooms = await conn.fetch(SQL["rooms"], ROOMS_MAX)
                return replace(
                    facts,
                    rooms=tuple((row["room_id"], row["ghost"]) for row in rooms),
                    commit_stalled=facts.writable and await _commit_stalls(conn),
                )
    except CorralError as error:
        return LedgerFacts(error)


async def _commit_stalls(conn: Any) -> bool:
    try:
        await conn.execute(SQL["commit"], timeout=COMMIT_TIMEOUT_S)
    except TimeoutError:
        return True
    return False


# ---- the homeserver -------------------------------------------------------------------------


async def homeserver_facts(
    settings: BridgeSettings, rooms: Sequence[tuple[str, str]]
) -> HomeserverFacts:
    async with MatrixRooms(service.rooms_options(settings)) as client:
        who = await client.whoami()
        ghosts = {}
        # If only the bridge's own user is missing, the agents' users may still work.
        if isinstance(who, str | Forbidden):
            ghosts = {agent: _error_code(await client.prepare(agent)) for agent in settings.agents}
        usable = [agent for agent, code in ghosts.items() if not code]
        if not isinstance(who, str) and not usable:
            code = _error_code(who)
            refused = code in {"m_unknown_token", "m_missing_token", "http_401", "m_forbidden"}
            return HomeserverFacts(token=code) if refused else HomeserverFacts(reachable=code)

        pinged = await client.ping(new_uuid())
        ping = "" if isinstance(pinged, Pinged) else _error_code(pinged)
        if ping in UNSUPPORTED:  # whoami worked, so a bare 404 is no outage
            ping = NO_PING

        policy = settings.intake_policy()
        catch_up = {}
        invitations = []
        for agent in usable:
            catch_up[agent], pending = await _probe_catch_up(client, agent)
            invitations += [
                (room, agent) for room, by in pending if policy.may_invite(by, room, agent)
            ]
        return HomeserverFacts(
            sender=who if isinstance(who, str) else "",
            sender_missing=not isinstance(who, str),
            ping=ping,
            ghosts=ghosts,
            rooms=[
                (room_id, agent, await _probe_room(client, agent, room_id))
                for room_id, agent in rooms
                if agent in usable
            ],
            catch_up=catch_up if settings.catch_up_interval_s else {},
            invitations=invitations[:ROOMS_MAX],
        )


async def _check_account_rooms(
    settings: BridgeSettings, rooms: Sequence[tuple[str, str]]
) -> list[Finding]:
    async with service.open_rooms(settings) as client:
        who = await client.whoami()
        if not isinstance(who, str):
            facts = HomeserverFacts(reachable=_error_code(who))
            return list(check_homeserver(facts, url=client.options.homeserver, sender=""))
        probes = [
            (room_id, agent, await _probe_room(client, agent, room_id))
            for room_id, agent in rooms
            if agent in settings.agents
        ]
        return [*check_rooms(probes), *await check_invitations(settings, client)]


async def _probe_catch_up(client: MatrixRooms, agent: str) -> tuple[str, Sequence[tuple[str, str]]]:
    """Sync, and read one room's history. Return the error code and the pending invitations."""
    news = await client.look(agent, None)
    if not isinstance(news, News):
        return _error_code(news), ()
    if news.events:
        history = await client.since_invitation(agent, news.events[0]["room_id"])
        if not isinstance(history, list):
            return _error_code(history), news.invitations
    return "", news.invitations


async def _probe_room(client: MatrixRooms, agent: str, room_id: str) -> str:
    """Return why the agent cannot post in the room, as a code, or "" if it can."""
    answer = await client.may_speak(agent, room_id)
    if isinstance(answer, bool):
        return "" if answer else "may_not_speak"
    return "not_in_room" if isinstance(answer, Forbidden) else _error_code(answer)


def _error_code(problem: Problem | None) -> str:
    return problem.code if problem else ""
