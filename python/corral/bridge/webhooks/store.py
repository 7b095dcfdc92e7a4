"""Store a webhook's delivery together with its job, and report on deliveries."""

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, ClassVar, Final

from corral.bridge.connection import Connection
from corral.bridge.domain import BUDGET_REASONS, Limits, Origin
from corral.bridge.errors import NoSuchJobError
from corral.bridge.ledger import unprompted
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.unprompted import UnpromptedJob
from corral.bridge.webhook_settings import HookSettings
from corral.bridge.webhooks import crashpoints
from corral.bridge.webhooks.deliveries import Delivery, Hook, Result
from corral.core.crashpoints import crashpoint
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/webhooks.sql")


class SkippedDeliveryError(NoSuchJobError):
    """The id belongs to a delivery that the event filter skipped."""

    code: ClassVar[str] = "delivery_skipped"


@dataclass(frozen=True, slots=True)
class Receipt:
    result: Result
    job_id: str | None = None


async def store_delivery(
    ledger: Ledger, hook: Hook, delivery: Delivery, room_id: str, limits: Limits
) -> Receipt:
    """Commit the delivery, unless it is a duplicate or the queue is full."""
    source = hook.name, delivery.delivery_id, delivery.event
    if delivery.prompt is None:
        await ledger.execute(SQL["record"], *source, None, None, timedelta())
        return Receipt(Result.SKIPPED)
    settings = hook.settings
    job = UnpromptedJob(
        origin=Origin.WEBHOOK, name=hook.name, key=delivery.delivery_id, room_id=room_id,
        ghost=settings.agent, prompt=delivery.prompt, owner=settings.approver,
        isolated=settings.isolated, quiet=settings.quiet,
    )  # fmt: skip
    fingerprint = delivery.fingerprint if delivery.deduplicate_s else None
    record = *source, job.job_id, fingerprint, timedelta(seconds=delivery.deduplicate_s)
    async with ledger.connection() as connection, connection.transaction():
        await unprompted.lock_intake(connection)
        if first := await connection.fetchval(SQL["find_body"], hook.name, fingerprint):
            return Receipt(Result.DUPLICATE, first)
        [verdict] = await unprompted.admit(connection, [job], limits)
        if verdict.stored:
            await connection.execute(SQL["record"], *record)
            crashpoint(crashpoints.WRITTEN)
    if not verdict.stored:
        return Receipt(Result.DUPLICATE, job.job_id) if verdict.duplicate else Receipt(Result.FULL)
    unprompted.log_verdicts([verdict])
    over_budget = verdict.refusal in BUDGET_REASONS
    return Receipt(Result.OVER_BUDGET if over_budget else Result.ACCEPTED, job.job_id)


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
        hint=f"add that type to webhooks.{row['hook']}.events, and redeliver it",
    )
