"""Send one Matrix event of a job under its transaction id, and handle each kind of failure."""

import asyncio
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import Final, NamedTuple, TypeVar

from corral.bridge import domain, ids
from corral.bridge.domain import Reason
from corral.bridge.ids import Stage
from corral.bridge.ledger import audit
from corral.bridge.matrix import messages
from corral.bridge.matrix.directory import MAX_AGE_S, Room
from corral.bridge.matrix.fields import as_dict
from corral.bridge.ports import (
    Artifact,
    AuthFailed,
    Content,
    Forbidden,
    Found,
    Joined,
    Limited,
    Place,
    Problem,
    Sent,
    TooLarge,
    Unreachable,
    Uploaded,
)
from corral.bridge.worker.context import IN_PROCESS_PAUSE_MAX_S, Homeserver, Machine, Pauses
from corral.bridge.worker.preflight import FRESH_JOB_S
from corral.core import logs

MESSAGE: Final = "m.room.message"
FAULT: Final = "fault_"
ROOM_UPGRADED: Final = "room_upgraded"
UPGRADES_MAX: Final = 5  # successive room upgrades that a reply follows

_log = logs.get("bridge.posting")

T = TypeVar("T")


class Undeliverable(Exception):
    """The room will never accept the event. `reason` ends the job; `code` is the evidence."""

    def __init__(self, reason: Reason, code: str) -> None:
        super().__init__(code)
        self.reason = reason
        self.code = code


class _Target(NamedTuple):
    ghost: str
    room_id: str
    content: Content


def place(machine: Machine) -> Place:
    job = machine.job
    return Place(job.room_id, job.event_id, job.thread_root)


def our_id(machine: Machine, stage: Stage, slot: int = 0) -> str:
    job = machine.job
    return ids.matrix_txn(stage, slot, job.job_id, job.ghost)


async def post(machine: Machine, txn_id: str, content: Content, *, give_back: bool = True) -> str:
    """Send a message and return its event id. Raises `Undeliverable` if it can never be sent.

    A temporary failure releases the job (`Released`), or is `Undeliverable` without `give_back`.
    """
    job, homeserver = machine.job, machine.homeserver
    age_s = (await machine.held.clocks()).since_created_s

    async def send() -> Sent | Problem:
        target: _Target | Problem = _Target(job.ghost, job.room_id, content)
        if homeserver is not None:
            target = await _locate(machine, homeserver, content, age_s, optional=not give_back)
        if not isinstance(target, _Target):
            return target
        if age_s >= domain.SEARCH_AFTER_S:  # the homeserver may have expired the transaction id
            found = await machine.rooms.find(target.ghost, target.room_id, txn_id)
            if not isinstance(found, Found):
                return found
            if found.event_id is not None:
                return Sent(found.event_id)
        if homeserver is not None and target.room_id != job.room_id:
            return await homeserver.client.send_moved(
                target.ghost, target.room_id, txn_id, target.content, (job.room_id, job.sender)
            )
        return await machine.rooms.send(
            target.ghost, target.room_id, txn_id, MESSAGE, target.content
        )

    try:
        sent = await insist(machine, send, give_back=give_back)
    except Undeliverable as error:
        if homeserver is None or error.reason is not Reason.ROOM_REFUSED or not give_back:
            raise
        homeserver.directory.invalidate(job.room_id)  # it may have been upgraded a moment ago
        sent = await insist(machine, send)
    audit.posted(job.job_id, job.room_id, sent.event_id, txn_id)
    return sent.event_id


async def _locate(
    machine: Machine, homeserver: Homeserver, content: Content, age_s: float, *, optional: bool
) -> _Target | Problem:
    """Find the room that has replaced the job's room, if any, and a ghost that can speak there."""
    job, directory = machine.job, homeserver.directory
    max_age_s = MAX_AGE_S if homeserver.follows_rooms() else 0.0
    room_id, room = job.room_id, await directory.get(job.room_id, max_age_s)
    for _ in range(UPGRADES_MAX):
        if not isinstance(room, Room) or room.successor is None or job.ghost not in room.ghosts:
            break
        previous = None if optional else await directory.predecessor(job.ghost, room.successor)
        if optional or not isinstance(previous, str | None):
            return Unreachable(ROOM_UPGRADED)  # the ghost has not joined the new room yet
        if previous != room_id:
            break
        room_id, room = room.successor, await directory.get(room.successor, max_age_s)
    if not isinstance(room, Room):
        return room
    ghost = (*room.ghosts, job.ghost)[0] if job.reason is Reason.NOT_A_MEMBER else job.ghost
    if not homeserver.rules.encryption and job.reason is not Reason.ROOM_ENCRYPTED:
        encrypted = room.encrypted
        if not encrypted and max_age_s and age_s >= FRESH_JOB_S:
            # The transaction that would update the cached room may be delayed.
            settings = await homeserver.client.state(ghost, room_id, "m.room.encryption")
            if not isinstance(settings, dict):
                return settings
            encrypted = bool(settings)
        if encrypted:
            raise Undeliverable(Reason.ROOM_ENCRYPTED, "encryption_off")
    if ghost != job.ghost and "m.new_content" in content:
        content = messages.standalone(content)  # only its author can edit the placeholder
    elif room_id != job.room_id:
        related = as_dict(content, "m.relates_to").get("event_id")
        if not related or not isinstance(
            await homeserver.client.event(ghost, room_id, related), dict
        ):
            content = messages.standalone(content)
    return _Target(ghost, room_id, content)


async def insist(
    machine: Machine, ask: Callable[[], Awaitable[T | Problem]], *, give_back: bool = True
) -> T:
    """Repeat a request until it succeeds: obey rate limits, and release the job in an outage."""
    joined = False
    while True:
        answer = await answered(machine, ask)
        machine.pauses.heard(Pauses.MATRIX, answer)
        if not give_back and isinstance(answer, Limited | Unreachable | AuthFailed):
            if isinstance(answer, AuthFailed):
                machine.pauses.pause(Pauses.MATRIX, machine.policy.retry_max_s)
            raise Undeliverable(Reason.REPLY_UNDELIVERABLE, getattr(answer, "code", "limited"))
        match answer:
            case Limited():
                await _limited(machine, answer)
            case Forbidden():
                if joined:
                    raise Undeliverable(Reason.ROOM_REFUSED, answer.code)
                joined = True
                await _join(machine, answer)
            case TooLarge():
                raise Undeliverable(Reason.REPLY_UNDELIVERABLE, answer.code)
            case Unreachable():
                await _away(machine, answer.code)
            case AuthFailed():
                await machine.refused_us(Pauses.MATRIX, answer.code)
            case _:
                return answer


async def answered(
    machine: Machine, ask: Callable[[], Awaitable[T | Problem]]
) -> T | Problem | Unreachable:
    """Treat an internal error during a request like an unavailable homeserver."""
    try:
        return await ask()
    except Undeliverable:
        raise
    except Exception as error:
        _log.error("internal error", job_id=machine.job.job_id, **logs.fault(error))
        return Unreachable(f"{FAULT}{type(error).__name__}")


async def _away(machine: Machine, code: str) -> None:
    """Wait out an outage. Give up only on an event that fails for a day while others succeed."""
    clocks = await machine.held.clocks()
    waited_s = clocks.since_reply_s or (clocks.since_task_s if code == ROOM_UPGRADED else None)
    late = (waited_s or 0.0) > domain.PROJECTION_BUDGET_S
    alone = late and (
        code.startswith((FAULT, ROOM_UPGRADED)) or machine.pauses.serves(Pauses.MATRIX)
    )
    if alone and machine.job.faults + 1 >= machine.policy.attempts_max:
        raise Undeliverable(Reason.REPLY_UNDELIVERABLE, code)
    await machine.again(code, fault=alone)


async def _limited(machine: Machine, answer: Limited) -> None:
    pause_s = min(answer.retry_after_ms / 1000, domain.LIMITED_MAX_S)
    if pause_s > IN_PROCESS_PAUSE_MAX_S:
        await machine.put_off(timedelta(seconds=pause_s), "rate_limited")
    await asyncio.sleep(pause_s)  # a new control must not shorten the homeserver's delay


async def _join(machine: Machine, refused: Forbidden) -> None:
    job = machine.job
    answer = await answered(machine, lambda: machine.rooms.join(job.ghost, job.room_id))
    machine.pauses.heard(Pauses.MATRIX, answer)
    match answer:
        case Joined():
            return
        case Limited():
            await _limited(machine, answer)
        case Unreachable():
            await _away(machine, answer.code)
        case AuthFailed():
            await machine.refused_us(Pauses.MATRIX, answer.code)
        case _:
            raise Undeliverable(Reason.ROOM_REFUSED, refused.code)


async def artifact_content(
    machine: Machine, where: Place, artifact: Artifact, txn_id: str
) -> Content:
    """Upload a file if needed, and return its event's content. A retry may upload it again."""
    job, data = machine.job, artifact.data
    if data is None and artifact.text is not None and not machine.contents.fits(artifact):
        data = artifact.text.encode("utf-8", "replace")
    if data is None:
        return machine.contents.artifact(where, artifact, None, our_id=txn_id)

    async def upload() -> Uploaded | Problem:
        file = job.ghost, data, artifact.media_type, artifact.name
        if machine.homeserver is None:
            return await machine.rooms.upload(*file)
        return await machine.homeserver.client.upload(*file, job.room_id)

    uploaded = await insist(machine, upload)
    content = machine.contents.artifact(where, artifact, uploaded.uri, our_id=txn_id)
    if uploaded.file is None:
        return content
    return {key: value for key, value in content.items() if key != "url"} | {"file": uploaded.file}
