"""Send one Matrix event of a job under its transaction id, and handle each kind of failure."""

import asyncio
import dataclasses
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import Any, Final, NamedTuple

from corral.bridge import domain, ids, ports
from corral.bridge.context_keys import find_task
from corral.bridge.domain import Reason
from corral.bridge.ids import Stage
from corral.bridge.ledger.transactions import audit
from corral.bridge.matrix import messages, portals, resend
from corral.bridge.matrix.directory import Room
from corral.bridge.matrix.fields import as_dict
from corral.bridge.matrix.render_budget import run_renderer
from corral.bridge.worker.job import ringing
from corral.bridge.worker.job.context import IN_PROCESS_DELAY_MAX_S, AuthBackoff, JobRun
from corral.bridge.worker.job.preflight import FRESH_JOB_S, may_speak
from corral.core import logs

FAULT: Final = "fault_"
ROOM_UPGRADED: Final = "room_upgraded"
REFUSED_UPLOAD: Final = "corral.refused_upload"  # marks the notice, with the homeserver's code
FILE_MISSING: Final = (
    "The file `{name}` is missing: the homeserver refused its upload (`{code}`). "
    "Ask the operator to check the size limit and the media quota."
)
UPGRADES_MAX: Final = 5  # successive room upgrades that a reply follows

_log = logs.get("bridge.posting")


class Undeliverable(Exception):
    """The room will never accept the event. `reason` ends the job; `code` is the evidence."""

    def __init__(self, reason: Reason, code: str) -> None:
        super().__init__(code)
        self.reason = reason
        self.code = code


class _Target(NamedTuple):
    ghost: str
    room_id: str
    content: ports.Content


def reply_place(run: JobRun) -> ports.Place:
    job = run.job
    place = messages.locate_job(
        job.room_id, job.event_id, job.thread_root, job.origin, job.origin_name
    )
    if task := find_task(job.context_key):
        place = dataclasses.replace(place, header="" if job.is_pull_notice else task.header)
    return dataclasses.replace(place, canceled_by=job.canceled_by)


def event_txn_id(run: JobRun, stage: Stage, slot: int = 0) -> str:
    job = run.job
    return ids.matrix_txn(stage, slot, job.job_id, job.ghost)


async def post_message(
    run: JobRun, txn_id: str, content: ports.Content, *, required: bool = True
) -> str:
    """Send a message and return its event id. Raises `Undeliverable` if it can never be sent.

    A temporary failure releases the job (`Released`), or is `Undeliverable` without `required`.
    """
    job = run.job
    homeserver = run.homeserver
    age_s = await run.lease.read_age_s()
    if job.plain and "m.new_content" not in content:
        content = {key: value for key, value in content.items() if key != "m.relates_to"}

    async def send() -> ports.Sent | ports.Problem:
        target = await _locate_target(run, content, age_s, optional=not required)
        if not isinstance(target, _Target):
            return target
        # A transaction id that is certainly unused needs no search for an earlier post.
        is_first = False
        if run.sent_txn_ids is not None:
            is_first = txn_id not in run.sent_txn_ids
            run.sent_txn_ids.add(txn_id)
        post = resend.Post(target.ghost, target.room_id, txn_id, target.content)
        if target.room_id != job.room_id:
            post = post._replace(moved_from=(job.room_id, job.sender))
        return await resend.send_once(homeserver.client, post, None if is_first else age_s)

    try:
        sent = await retry_request(run, send, required=required)
    except Undeliverable as error:
        if error.reason is not Reason.ROOM_REFUSED or not required:
            raise
        homeserver.directory.invalidate(job.room_id)  # it may have been upgraded a moment ago
        sent = await retry_request(run, send)
    audit.log_event(job.job_id, job.room_id, sent.event_id, txn_id)
    return sent.event_id


async def _locate_target(
    run: JobRun, content: ports.Content, age_s: float, *, optional: bool
) -> _Target | ports.Problem:
    """Choose the room and the ghost for an event, and adapt its content to them."""
    job = run.job
    room_id, room = await follow_upgrades(run, optional=optional)
    if not isinstance(room, Room):
        return room
    ghost = await _choose_speaker(run, room)
    if problem := await _check_plaintext_allowed(run, ghost, room_id, room, age_s):
        return problem
    if ghost != job.ghost and "m.new_content" in content:
        content = messages.standalone(content)  # only its author can edit the placeholder
    elif room_id != job.room_id and not await _has_related_event(run, ghost, room_id, content):
        content = messages.standalone(content)
    placeholder = messages.format_placeholder(reply_place(run))
    if room.bridged and not optional and content.get("body") != placeholder:
        thread_root = job.thread_root if room_id == job.room_id else None
        content = portals.adapt_content(content, thread_root)
    return _Target(ghost, room_id, content)


async def follow_upgrades(run: JobRun, *, optional: bool) -> tuple[str, Room | ports.Problem]:
    """Return the job's room, or the one that has replaced it."""
    job = run.job
    directory = run.homeserver.directory
    max_age_s = run.homeserver.cache_age_s
    room_id = job.room_id
    room = await directory.get(room_id, max_age_s)
    for _ in range(UPGRADES_MAX):
        if not isinstance(room, Room) or room.successor is None or job.ghost not in room.ghosts:
            break
        if optional:
            return room_id, ports.Unreachable(ROOM_UPGRADED)
        previous = await directory.predecessor(job.ghost, room.successor)
        if not isinstance(previous, str | None):
            return room_id, ports.Unreachable(ROOM_UPGRADED)  # the ghost has not joined it yet
        # Follow an upgrade only if the new room names this one as its predecessor.
        if previous != room_id:
            break
        room_id = room.successor
        room = await directory.get(room_id, max_age_s)
    return room_id, room


async def _choose_speaker(run: JobRun, room: Room) -> str:
    """Return the job's ghost, or another one for the notice that it is absent or muted."""
    job = run.job
    if job.reason is Reason.NOT_A_MEMBER and room.ghosts:
        return room.ghosts[0]
    if job.reason is Reason.GHOST_MUTED:
        for ghost in room.ghosts:
            if await may_speak(run, room, ghost):
                return ghost
    return job.ghost


async def _check_plaintext_allowed(
    run: JobRun, ghost: str, room_id: str, room: Room, age_s: float
) -> ports.Problem | None:
    """Raise `Undeliverable` if the room is encrypted and the bridge cannot encrypt."""
    homeserver = run.homeserver
    if homeserver.rules.encryption or run.job.reason is Reason.ROOM_ENCRYPTED:
        return None
    encrypted = room.encrypted
    if not encrypted and homeserver.cache_age_s and age_s >= FRESH_JOB_S:
        # The transaction that would update the cached room may be delayed.
        settings = await homeserver.client.state(ghost, room_id, "m.room.encryption")
        if not isinstance(settings, dict):
            return settings
        encrypted = bool(settings)
    if encrypted:
        raise Undeliverable(Reason.ROOM_ENCRYPTED, "encryption_off")
    return None


async def _has_related_event(run: JobRun, ghost: str, room_id: str, content: ports.Content) -> bool:
    """Whether the room has the event that the content relates to."""
    related = as_dict(content, "m.relates_to").get("event_id")
    event = await run.homeserver.client.event(ghost, room_id, related) if related else None
    return as_dict(event).get("room_id") == room_id  # some servers return another room's event


async def fetch_event(
    run: JobRun, event_id: str | None, *, required: bool = True
) -> dict[str, Any]:
    """Fetch an event of the job's room. The result is empty if the ghost cannot read it."""
    if not event_id:
        return {}

    async def fetch() -> dict[str, Any] | ports.Problem:
        event = await run.homeserver.client.event(run.job.ghost, run.job.room_id, event_id)
        return {} if isinstance(event, ports.Forbidden | ports.TooLarge) else event

    return await retry_request(run, fetch, required=required)


async def retry_request[T](
    run: JobRun, request: Callable[[], Awaitable[T | ports.Problem]], *, required: bool = True
) -> T:
    """Repeat a request until it succeeds: obey rate limits, and release the job in an outage."""
    joined = False
    while True:
        response = await request_once(run, request)
        run.pauses.record_response(AuthBackoff.MATRIX, response)
        match response:
            case ports.Limited() | ports.Unreachable() | ports.AuthFailed():
                if not required:
                    if isinstance(response, ports.AuthFailed):
                        run.pause_peer(AuthBackoff.MATRIX)
                    raise Undeliverable(Reason.REPLY_UNDELIVERABLE, response.code)
                await _wait_out(run, response)
            case ports.Forbidden():
                if joined or not required:
                    raise Undeliverable(Reason.ROOM_REFUSED, response.code)
                joined = True
                await _join_room(run, response)
            case ports.TooLarge():
                raise Undeliverable(Reason.REPLY_UNDELIVERABLE, response.code)
            case _:
                return response


async def request_once[T](
    run: JobRun, request: Callable[[], Awaitable[T | ports.Problem]]
) -> T | ports.Problem | ports.Unreachable:
    """Treat an internal error during a request like an unavailable homeserver."""
    try:
        return await request()
    except Undeliverable:
        raise
    except Exception as error:
        _log.error("internal error", job_id=run.job.job_id, **logs.fault(error))
        return ports.Unreachable(f"{FAULT}{type(error).__name__}")


async def _wait_for_homeserver(run: JobRun, code: str) -> None:
    """Wait out an outage. Give up only on an event that fails for a day while others succeed."""
    clocks = await run.lease.read_clocks()
    waited_s = clocks.since_reply_s or 0.0
    if not waited_s and code == ROOM_UPGRADED:
        waited_s = clocks.since_task_s or 0.0
    is_outage = not (
        code.startswith((FAULT, ROOM_UPGRADED)) or run.pauses.is_available(AuthBackoff.MATRIX)
    )
    is_fault = waited_s > domain.DELIVERY_BUDGET_S and not is_outage
    if is_fault and run.job.faults + 1 >= run.policy.attempts_max:
        raise Undeliverable(Reason.REPLY_UNDELIVERABLE, code)
    await run.retry_later(code, fault=is_fault)


async def _wait_out(
    run: JobRun, problem: ports.Limited | ports.Unreachable | ports.AuthFailed
) -> None:
    """Sleep through a short rate limit. Any other temporary failure releases the job."""
    if isinstance(problem, ports.Unreachable):
        await _wait_for_homeserver(run, problem.code)
    elif isinstance(problem, ports.AuthFailed):
        await run.back_off_from(AuthBackoff.MATRIX, problem.code)
    else:
        delay_s = min(problem.retry_after_ms / 1000, domain.LIMITED_MAX_S)
        if delay_s > IN_PROCESS_DELAY_MAX_S:
            await run.postpone(timedelta(seconds=delay_s), "rate_limited")
        await asyncio.sleep(delay_s)  # a new control must not shorten the homeserver's delay


async def _join_room(run: JobRun, refused: ports.Forbidden) -> None:
    job = run.job
    response = await request_once(run, lambda: run.rooms.join(job.ghost, job.room_id))
    run.pauses.record_response(AuthBackoff.MATRIX, response)
    if isinstance(response, ports.Forbidden | ports.TooLarge):
        raise Undeliverable(Reason.ROOM_REFUSED, refused.code)
    if not isinstance(response, ports.Joined):
        await _wait_out(run, response)


async def prepare_artifact(
    run: JobRun, where: ports.Place, artifact: ports.Artifact, txn_id: str
) -> ports.Content:
    """Upload a file if needed, and return its event's content. A retry may upload it again.

    If the homeserver refuses the file, the content is a notice about it.
    """
    job = run.job
    data = artifact.data
    if data is None and artifact.text is not None and not run.contents.fits(artifact):
        data = artifact.text.encode("utf-8", "replace")
    if data is None:
        shown = artifact.text or artifact.url or ""
        return await run_renderer(
            shown, lambda: run.contents.artifact(where, artifact, None, our_id=txn_id)
        )

    async def try_upload() -> ports.Uploaded | str | ports.Problem:
        response = await run.homeserver.client.upload(
            job.ghost, data, artifact.media_type, artifact.name, job.room_id
        )
        return response.code if isinstance(response, ports.Forbidden | ports.TooLarge) else response

    uploaded: ports.Uploaded | str = await retry_request(run, try_upload)
    if isinstance(uploaded, str):
        _log.warning("upload refused", job_id=job.job_id, code=uploaded)
        notify = job.sender if job.sender and await ringing.may_ring(run) else None
        where = dataclasses.replace(where, notify=notify, header="")  # the reply has it
        name = " ".join((artifact.name or artifact.artifact_id).replace("`", "'").split())
        text = FILE_MISSING.format(name=name[: messages.NAME_MAX_CHARS], code=uploaded.upper())
        notice = run.contents.answer(where, text, failed=False, our_id=txn_id)[0]
        return {**notice, REFUSED_UPLOAD: uploaded}
    content = run.contents.artifact(where, artifact, uploaded.uri, our_id=txn_id)
    return messages.add_file_key(content, uploaded)
