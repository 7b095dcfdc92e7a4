"""Store a webhook's delivery together with its job, and report on deliveries."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, ClassVar, Final

from corral.bridge.config.webhook_settings import HookSettings
from corral.bridge.connection import Connection
from corral.bridge.domain import BUDGET_REASONS, Limits, Origin, Reason
from corral.bridge.errors import NoSuchJobError
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.queue import unprompted
from corral.bridge.ledger.queue.unprompted import UnpromptedJob
from corral.bridge.webhooks import crashpoints
from corral.bridge.webhooks.deliveries import Delivery, Hook, Result
from corral.core import logs
from corral.core.crashpoints import crashpoint
from corral.core.errors import UsageError
from corral.core.ids import new_uuid
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/webhooks.sql")
RERUN_WITHIN: Final = timedelta(days=30)

_log = logs.get("bridge.audit")


class SkippedDeliveryError(NoSuchJobError):
    """The id belongs to a delivery that the hook's filter skipped."""

    code: ClassVar[str] = "delivery_skipped"


@dataclass(frozen=True, slots=True)
class Receipt:
    result: Result
    job_id: str | None = None


async def store_delivery(
    ledger: Ledger, hook: Hook, delivery: Delivery, room_id: str, limits: Limits
) -> Receipt:
    """Commit the delivery, unless it is a duplicate or the queue is full."""
    source = (hook.name, delivery.delivery_id, delivery.event)
    if delivery.prompt is None:
        await ledger.execute(SQL["record"], *source, None, None, timedelta())
        return Receipt(Result.SKIPPED)
    fingerprint = delivery.fingerprint if delivery.deduplicate_s else None
    window = timedelta(seconds=delivery.deduplicate_s)
    async with unprompted.open_locked(ledger) as connection:
        copies = await connection.fetch(
            SQL["find_copies"], hook.name, delivery.delivery_id, fingerprint
        )
        for copy in copies:
            if not copy["may_rerun"]:
                return Receipt(Result.DUPLICATE, copy["job_id"])
        # Every copy allows a rerun, so the new job replaces theirs.
        earlier = [copy["job_id"] for copy in copies]
        is_same_id = any(copy["delivery_id"] == delivery.delivery_id for copy in copies)
        job = _build_job(hook, delivery, room_id, replaces=min(earlier) if is_same_id else None)
        [verdict] = await unprompted.admit(connection, [job], limits, has_lock=True)
        over_budget = verdict.refusal in BUDGET_REASONS
        if verdict.stored:
            if earlier:
                await connection.execute(SQL["replace_jobs"], hook.name, earlier, job.job_id)
            await connection.execute(SQL["record"], *source, job.job_id, fingerprint, window)
            if over_budget:
                await allow_rerun(connection, hook.name, job.job_id)
            crashpoint(crashpoints.WRITTEN)
    if verdict.duplicate:
        return Receipt(Result.DUPLICATE, job.job_id)
    if not verdict.stored:
        return Receipt(Result.FULL)
    unprompted.log_verdicts([verdict])
    return Receipt(Result.OVER_BUDGET if over_budget else Result.ACCEPTED, job.job_id)


def _build_job(hook: Hook, delivery: Delivery, room_id: str, replaces: str | None) -> UnpromptedJob:
    """The id of a redelivery is used up, so its key also names the job that it `replaces`."""
    settings = hook.settings
    key = delivery.delivery_id
    return UnpromptedJob(
        origin=Origin.WEBHOOK,
        name=hook.name,
        key=f"{key}#{replaces}" if replaces else key,
        room_id=room_id,
        ghost=settings.agent,
        prompt=delivery.prompt or "",
        owner=settings.approver,
        isolated=settings.isolated,
        quiet=settings.quiet,
        attachments=(delivery.file,) if delivery.file else (),
    )


async def allow_rerun(connection: Connection, hook: str, job_id: str) -> None:
    """Let the next redelivery of the job's delivery run."""
    await connection.execute(SQL["allow_rerun"], hook, job_id, RERUN_WITHIN)


async def allow_redelivery(ledger: Ledger, hook: str, any_id: str, by: str) -> dict[str, Any]:
    """Allow a rerun of a delivery whose job has not succeeded. Raises `UsageError`."""
    async with ledger.connection() as connection, connection.transaction():
        await unprompted.lock_intake(connection)
        row = await connection.fetchrow(SQL["find_delivery"], hook, any_id)
        if row is None:  # after its record has expired, only its id is known
            job = UnpromptedJob(origin=Origin.WEBHOOK, name=hook, key=any_id, room_id="", ghost="")
            row = await connection.fetchrow(SQL["restore"], hook, any_id, new_uuid(), job.seen_key)
        if row is None:
            hint = "give the id that the sender shows, or one from a2a-bridge jobs list"
            raise UsageError(f"webhook {hook} has accepted no delivery {any_id!r}", hint=hint)
        if row["is_open"] or row["reason"] in (Reason.ANSWERED, Reason.NOTHING_TO_REPORT):
            state = "has not ended" if row["is_open"] else "has succeeded"
            raise UsageError(f"its job {state}", hint=f"see a2a-bridge jobs explain {any_id}")
        await allow_rerun(connection, hook, row["job_id"])
    _log.info("operator allowed redelivery", hook=hook, delivery_id=row["delivery_id"], by=by)
    return {"hook": hook, "delivery_id": row["delivery_id"], "days": RERUN_WITHIN.days}


async def list_hooks(
    connection: Connection, hooks: Mapping[str, HookSettings]
) -> list[dict[str, Any]]:
    """Return each hook with its recent deliveries and its latest job, as JSON values."""
    return [
        {**row, **hooks[row["name"]].model_dump(include={"agent", "room", "auth"})}
        for row in await connection.fetch(SQL["list"], list(hooks))
    ]


async def explain_delivery(ledger: Ledger, delivery_id: str) -> SkippedDeliveryError | None:
    """Explain why a delivery has no job, if the filter skipped it."""
    row = await ledger.fetchrow(SQL["find_skipped"], delivery_id)
    if row is None:
        return None
    return SkippedDeliveryError(
        f"webhook {row['hook']} skipped the delivery {delivery_id} of type {row['event'] or '-'}",
        hint=f"check `events` and `match` of webhooks.{row['hook']}, and redeliver it",
    )
