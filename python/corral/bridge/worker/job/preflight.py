"""Checks before an agent is called (age, membership, encryption, power level), and downloads."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Final

from corral.bridge import crashpoints
from corral.bridge.domain import Origin, Reason
from corral.bridge.incoming import Attachment, unpack_attachments
from corral.bridge.ledger import restores
from corral.bridge.ledger.queue.jobs import Job
from corral.bridge.ledger.schedules import runs
from corral.bridge.ledger.transactions import answers
from corral.bridge.matrix.directory import Room
from corral.bridge.ports import Artifact, AuthFailed, Forbidden, TooLarge
from corral.bridge.worker.job.context import AuthBackoff, JobRun
from corral.core.crashpoints import crashpoint

FRESH_JOB_S: Final = 5.0  # an older job may have outlasted an outage, so its room is read again
JOIN_WAIT_S: Final = 60.0  # for a ghost that is invited but has not joined yet
RETRY: Final = timedelta(seconds=1)
OWNERSHIP_RETRY: Final = timedelta(seconds=5)


@dataclass(frozen=True, slots=True)
class FileRefusal:
    reason: Reason
    name: str


async def check_job(run: JobRun, age_s: float) -> Reason | None:
    """Return why the job must not run. Otherwise load its files into `run.files`."""
    job = run.job
    homeserver = run.homeserver
    if problem := await homeserver.check_ownership(job.ghost):
        await run.postpone(OWNERSHIP_RETRY, problem)
    if outdated := await _find_why_outdated(run, age_s):
        return outdated
    room = await _read_joined_room(run, age_s)
    if room is None:
        return Reason.NOT_A_MEMBER
    if room.encrypted and not homeserver.rules.encryption:
        return Reason.ROOM_ENCRYPTED
    if not await may_speak(run, room, job.ghost):
        # An upgrade mutes the old room, but the reply goes to the new one.
        current = await _read_room(run, max_age_s=0.0)
        if not current.successor:
            return Reason.GHOST_MUTED
    if refusal := await _check_access(run, room):
        return refusal
    if job.has_event:
        homeserver.activity.read(job.ghost, job.room_id, job.event_id)
    return await load_attachments(run, job.attachments)


async def is_withheld(run: JobRun, job: Job) -> bool:
    """Whether the job is an aside that the agent could take as a yes to unapproved work."""
    if job.aside_to is None:
        return False
    return not await run.lease.read_with(partial(answers.was_approved, job))


async def _find_why_outdated(run: JobRun, age_s: float) -> Reason | None:
    job = run.job
    if await _precedes_take_back(run):
        return Reason.ACCOUNT_TAKEN_BACK
    is_withdrawn = partial(runs.is_withdrawn, job.job_id)
    if job.origin is Origin.SCHEDULE and await run.lease.read_with(is_withdrawn):
        return Reason.CANCELED
    age_max_s = run.homeserver.rules.message_age_max_s
    if job.expires and age_max_s > 0 and age_s > age_max_s:
        return Reason.MESSAGE_TOO_OLD
    return None


async def _precedes_take_back(run: JobRun) -> bool:
    """Whether the job waited while another deployment had the account, and may have done it."""
    job = run.job
    account = run.homeserver.find_account(job.ghost)
    if account is None or job.task_id is not None:  # late output starts no work
        return False
    read = partial(restores.precedes_take_back, job.job_id, account.user_id)
    return await run.lease.read_with(read)


async def _read_joined_room(run: JobRun, age_s: float) -> Room | None:
    """Return the job's room, or None if its ghost is not in it. An invited ghost is waited for."""
    job = run.job
    homeserver = run.homeserver
    room = await _read_room(run, homeserver.cache_age_s if age_s < FRESH_JOB_S else 0.0)
    if not room.known or job.ghost in room.ghosts:
        return room
    invited = await homeserver.client.invitations(job.ghost)
    if age_s < JOIN_WAIT_S and isinstance(invited, Sequence) and job.room_id in dict(invited):
        await run.postpone(RETRY, "joining")
    room = await _read_room(run, max_age_s=0.0)
    return room if job.ghost in room.ghosts else None


async def _check_access(run: JobRun, room: Room) -> Reason | None:
    """Check again before the call: the settings may have changed while the job waited."""
    job = run.job
    if await is_withheld(run, job):
        return _find_refusal(run, room) or Reason.NOT_APPROVED
    if job.has_event:
        return _find_refusal(run, room)
    if not (job.rules.acts_for_owner and job.sender):
        return None
    return None if await has_owner(run, room) else Reason.OWNER_WITHOUT_ACCESS


async def has_owner(run: JobRun, room: Room) -> bool:
    """Whether the job's owner is in the room and has access. In an outage, the job waits."""
    job = run.job
    if _find_refusal(run, room):
        return False
    members = await run.homeserver.client.joined_members(job.ghost, job.room_id)
    if not isinstance(members, frozenset | Forbidden | None):
        await run.postpone(RETRY, "homeserver_unavailable")
    return members is None or (isinstance(members, frozenset) and job.sender in members)


def _find_refusal(run: JobRun, room: Room) -> Reason | None:
    """Return why the job's sender could not use its agent in this room now."""
    job = run.job
    policy = run.homeserver.access
    if policy is None:
        return None
    # Only the room's state shows whether such a sender is remote. If it is unknown, assume so.
    if policy.bridged and policy.bridged.is_doubtful(job.sender):
        remote = not room.known or room.portal.is_remote(job.sender)
        policy.bridged.record(job.sender, job.room_id, remote=remote)
    return policy.access_refusal(job.sender, job.room_id, job.ghost)


async def is_asker_gone(run: JobRun) -> bool:
    """Whether the one person who may answer has certainly left, or has lost access."""
    job = run.job
    room = await read_cached_room(run)
    if _find_refusal(run, room):
        return True
    members = await run.homeserver.client.joined_members(job.ghost, job.room_id)
    return isinstance(members, frozenset) and job.sender not in members and not room.successor


async def may_speak(run: JobRun, room: Room, ghost: str) -> bool:
    """Whether the ghost's power level allows a message. Only a definite no counts."""
    if not room.known or ghost in room.speakers:
        return True
    kind = "m.room.encrypted" if room.encrypted else "m.room.message"
    allowed = await run.homeserver.client.may_speak(ghost, run.job.room_id, kind)
    if allowed is True:
        room.speakers.add(ghost)
    return allowed is not False


async def is_ghost_removed(run: JobRun) -> bool:
    """Whether the ghost has been removed from the room since its job started."""
    room = await read_cached_room(run)
    return room.known and run.job.ghost not in room.ghosts


async def is_room_unreadable(run: JobRun) -> bool:
    """Whether the room has turned encryption on, while the bridge has it off."""
    if run.homeserver.rules.encryption:
        return False
    room = await read_cached_room(run)
    return room.encrypted


async def load_attachments(run: JobRun, stored: str | None) -> Reason | None:
    """Download attachments into `run.files`, or return why that is not possible."""
    downloaded = await download_files(run, stored)
    if isinstance(downloaded, FileRefusal):
        run.files = ()
        run.refused_file = downloaded.name
        return downloaded.reason
    run.files = downloaded
    return None


async def download_files(
    run: JobRun, stored: str | None, loaded: tuple[Artifact, ...] = ()
) -> tuple[Artifact, ...] | FileRefusal:
    """Return `loaded` and the stored attachments, which share the size limit."""
    if stored is None:
        return loaded
    if not run.job.has_event and stored == run.job.attachments:  # a webhook's payload
        return tuple(
            Artifact(file.name, file.name, data=file.read_embedded(), media_type=file.media_type)
            for file in unpack_attachments(stored)
        )
    for file in unpack_attachments(stored):
        used_bytes = sum(len(artifact.data or b"") for artifact in loaded)
        free_bytes = run.homeserver.rules.attachment_max_bytes - used_bytes
        data = await _download_file(run, file, free_bytes)
        if isinstance(data, Reason):
            return FileRefusal(data, file.name)
        loaded += (Artifact(file.uri, file.name, data=data, media_type=file.media_type),)
    crashpoint(crashpoints.DOWNLOADED)
    return loaded


async def _download_file(run: JobRun, file: Attachment, max_bytes: int) -> bytes | Reason:
    """Return the file, or why it is unavailable. A temporary failure releases the job."""
    job = run.job
    data = await run.homeserver.client.download(job.ghost, file.uri, max_bytes)
    if isinstance(data, bytes):
        return await asyncio.to_thread(_decrypt_file, data, file)
    if isinstance(data, TooLarge):
        return Reason.ATTACHMENT_TOO_LARGE
    if not isinstance(data, Forbidden):
        await _read_room(run, max_age_s=0.0)  # a homeserver outage uses up no attempts
        if job.faults + 1 < run.policy.attempts_max:
            await run.postpone(RETRY * (job.faults + 1), "download_failed", faults=1)
    return Reason.ATTACHMENT_UNAVAILABLE


def _decrypt_file(data: bytes, file: Attachment) -> bytes | Reason:
    if file.encrypted is None:
        return data
    from corral.bridge.encryption import attachments

    try:
        return attachments.decrypt(data, file.encrypted)
    except ValueError:
        return Reason.ATTACHMENT_UNAVAILABLE


async def read_cached_room(run: JobRun) -> Room:
    return await _read_room(run, run.homeserver.cache_age_s)


async def _read_room(run: JobRun, max_age_s: float) -> Room:
    """Read the job's room. While that fails the job waits, without using the agent's attempts."""
    room = await run.homeserver.directory.get(run.job.room_id, max_age_s)
    if isinstance(room, AuthFailed):
        await run.back_off_from(AuthBackoff.MATRIX, room.code)
    elif not isinstance(room, Room | Forbidden):
        await run.postpone(RETRY, "homeserver_unavailable")
    return room if isinstance(room, Room) else Room()
