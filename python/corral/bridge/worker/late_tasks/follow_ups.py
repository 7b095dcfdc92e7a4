"""Decide whether a pull request's job is posted as a notice, waits, or is sent as a turn."""

from datetime import timedelta
from typing import Final, NoReturn

from corral.bridge import crashpoints
from corral.bridge.budgets import START_MEASURES
from corral.bridge.chat import pull_texts
from corral.bridge.domain import Origin, Reason, State
from corral.bridge.ledger.late_tasks.pull_events import SQL
from corral.bridge.ledger.queue.lease import conversion_to_notice
from corral.bridge.matrix.chats import describe_room
from corral.bridge.matrix.directory import Room
from corral.bridge.ports import Forbidden
from corral.bridge.worker.job import preflight
from corral.bridge.worker.job.context import JobRun, Released
from corral.bridge.worker.posts import send_event
from corral.bridge.worker.spending import budget_check
from corral.core.crashpoints import crashpoint
from corral.core.text import join_paragraphs
from corral.core.wire.pulls import is_audience

HOME_CHANGED: Final = "home_changed"
OWNER_GONE: Final = "owner_gone"
RETRY: Final = timedelta(seconds=2)


async def settle_unsent(run: JobRun) -> bool:
    """Commit the result of a notice, or of a turn that must not run. Return whether it did."""
    job = run.job
    if job.pull_event is None or job.call_open or job.state is State.AWAITING_TASK:
        return False
    if job.origin is Origin.LATE:
        text = join_paragraphs(job.pull_notice, job.canceled_by and pull_texts.STOPPED)
        await run.commit_result(Reason.ANSWERED, text=text)
        return True
    if loss := await find_loss(run):
        await run.commit_result(Reason.OWNER_WITHOUT_ACCESS, code=loss)
        return True
    if job.canceled_by:
        return False
    is_stopped, earlier_job = await run.lease.read_with(
        lambda connection: connection.fetchrow(SQL["find_obstacles"], job.job_id)
    )
    if is_stopped:
        await _become_notice(run, pull_texts.STOPPED)
        return True
    if job.state is State.PENDING and (ahead := earlier_job or await _find_waiting_message(run)):
        await run.lease.defer(behind=ahead)
        crashpoint(crashpoints.PULL_DEFERRED)
        raise Released
    accounts = job.rules.list_accounts(job.ghost, job.sender, job.origin_name)
    if await budget_check.find_exhausted(run, accounts, START_MEASURES):
        await _become_notice(run, pull_texts.OVER_BUDGET)
        return True
    return False


async def _find_waiting_message(run: JobRun) -> str | None:
    """In a room's one queue, a new turn lets people's messages go first. It returns to the end."""
    job = run.job
    if run.policy.order_per_conversation or job.retry_of:
        return None
    job_id: str | None = await run.lease.read_with(
        lambda connection: connection.fetchval(SQL["find_waiting_message"], job.job_id)
    )
    return job_id


async def _become_notice(run: JobRun, why: str) -> None:
    """A retry has no notice of its own, because its event has had a turn."""
    notice = run.job.pull_notice or send_event.reply_place(run).header
    text = join_paragraphs(notice, why)
    await run.commit_result(Reason.ANSWERED, text=text, together=[conversion_to_notice()])


async def confirm_chat(run: JobRun) -> None:
    """Release a turn whose described chat is not its event's home. The next claim decides."""
    if run.chat and not is_audience(run.job.audience, run.chat.people):
        await run.postpone(RETRY, HOME_CHANGED)


async def withhold_result(run: JobRun) -> bool:
    """Whether the room must not see the result of a pull request's job, nor a notice about it."""
    job = run.job
    if job.pull is None or job.reason is Reason.NOTHING_TO_REPORT:
        return False
    if job.reason is Reason.OWNER_WITHOUT_ACCESS:
        return True
    loss = await find_loss(run)
    if loss:
        await run.lease.replace_result(Reason.OWNER_WITHOUT_ACCESS, loss)
    return bool(loss)


async def find_loss(run: JobRun) -> str | None:
    """Return a code if the job's chat has lost its home or owner. While in doubt, the job waits."""
    job = run.job
    if job.pull is None:
        return None
    run.homeserver.directory.invalidate(job.room_id)  # a transaction may be on its way
    room_id, room = await send_event.follow_upgrades(run, optional=False)
    if isinstance(room, Forbidden):
        return HOME_CHANGED
    if not isinstance(room, Room):
        await _wait_for_homeserver(run)
    if room.known and job.ghost not in room.ghosts:
        return HOME_CHANGED
    chat = describe_room(room_id, room)
    if job.audience and not chat.room:
        await _wait_for_homeserver(run)
    if not is_audience(job.audience, chat.people):
        return HOME_CHANGED
    if job.sender and not await preflight.has_owner(run, room):
        return OWNER_GONE
    return None


async def _wait_for_homeserver(run: JobRun) -> NoReturn:
    await run.postpone(RETRY, "homeserver_unavailable")
    raise Released
