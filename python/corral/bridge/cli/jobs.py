"""The commands `jobs list`, `jobs show`, `jobs explain`, `resolve` and `cancel`."""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final

import click

from corral.bridge.domain import Reason, State
from corral.bridge.errors import NoSuchJobError
from corral.core.cli import Output, json_option

if TYPE_CHECKING:
    from corral.bridge.settings import BridgeSettings
    from corral.core.diagnosis.listing import Query

LIST_MAX: Final = 1_000
SHORT: Final = ("job_id", "state", "reason", "ghost", "room_id")


def load_settings() -> BridgeSettings:
    from corral.bridge.settings import BridgeSettings
    from corral.core.settings import load

    return load(BridgeSettings)


def with_ledger[T](
    work: Callable[[Any], Awaitable[T]], settings: BridgeSettings | None = None
) -> T:
    """Run `work` on the configured ledger."""
    import asyncio

    from corral.bridge.ledger.database import Ledger, Target, check, connection

    settings = settings or load_settings()
    target = Target(
        settings.database.get_secret_value(), settings.database_pooled, "a2a-bridge cli"
    )

    async def run() -> T:
        async with connection(target) as database:
            await check(database)  # refuse a ledger with an incompatible schema
        async with Ledger(target, 1) as ledger:
            return await work(ledger)

    return asyncio.run(run())


def change_ledger[T](work: Callable[[Any, str], Awaitable[T]]) -> T:
    """Like `with_ledger`, but pass the operator's name and audit to the system log."""
    from corral.bridge.ledger.operators import admin
    from corral.core import logs

    logs.configure("bridge", system_log="a2a-bridge")
    return with_ledger(lambda ledger: work(ledger, admin.operator_name()))


@click.group()
def jobs() -> None:
    """Inspect jobs. Message content is never shown."""


@jobs.command("list")
@click.option(
    "--state",
    "states",
    type=click.Choice([state.value for state in State]),
    multiple=True,
    help="Show only these states. Default: open, ambiguous and dead jobs.",
)
@click.option(
    "--limit", type=click.IntRange(1, LIST_MAX), default=50, show_default=True, help="Maximum rows."
)
@json_option
@click.pass_obj
def list_jobs(output: Output, states: tuple[str, ...], limit: int) -> None:
    """List jobs, the newest first.

    \b
    Example:
      a2a-bridge jobs list --state ambiguous --state dead
    """
    from corral.bridge.ledger.operators import admin

    rows = with_ledger(lambda ledger: admin.list_jobs(ledger, list(states) or None, limit))
    lines = [_format_row(row) for row in rows]
    output.show({"jobs": rows}, "\n".join(lines) or "no jobs")


def _format_row(row: dict[str, Any]) -> str:
    cells = " ".join(str(row[name] or "-") for name in SHORT)
    return f"{cells} {row['age_s']:.0f} s"


@jobs.command()
@click.argument("any_id", metavar="ID")
@json_option
@click.pass_obj
def show(output: Output, any_id: str) -> None:
    """Show a job's record.

    ID is the id of a job, event, A2A message, task, control or homeserver transaction.

    \b
    Example:
      a2a-bridge jobs show '$event'
    """
    row = _load_job(any_id)
    fields = [f"{key}: {value}" for key, value in row.items() if key != "controls"]
    controls = [
        f"control {item['kind']} {item['control_id']}: {item['state']} {item['error_code'] or ''}"
        for item in row["controls"]
    ]
    output.show(row, "\n".join([*fields, *controls]))


@jobs.command()
@click.argument("any_id", metavar="ID")
@json_option
@click.pass_obj
def explain(output: Output, any_id: str) -> None:
    """Explain a job's state and the next step.

    \b
    Example:
      a2a-bridge jobs explain 0f3c…
    """
    from corral.bridge.ledger.operators import admin
    from corral.bridge.matrix.messages import HOW_TO_RETRY, NOTICES

    row = _load_job(any_id)
    lines = admin.explain_job(row)
    notice = "" if row["reason"] == Reason.ANSWERED else NOTICES.get(row["reason"], "")
    notice = notice.removesuffix(f" {HOW_TO_RETRY}")
    if row["canceled_by"] and row["reason"] in (Reason.CANCELED, Reason.TASK_CANCELED):
        notice = f"It was stopped by {row['canceled_by']}."
    fields = {"job_id": row["job_id"], "state": row["state"], "lines": lines, "notice": notice}
    output.show(fields, "\n".join(lines))


def list_requests(query: Query) -> dict[str, Any]:
    from corral.bridge.ledger.operators import listing

    settings = load_settings()
    return with_ledger(
        lambda ledger: listing.list_requests(ledger, query, settings.local_url, settings.time_zone),
        settings,
    )


def _load_job(any_id: str) -> dict[str, Any]:
    from corral.bridge.encryption.outcomes import explain_event
    from corral.bridge.ledger.operators import admin, listing
    from corral.bridge.webhooks.store import explain_delivery

    settings = load_settings()
    per_conversation = settings.order == "conversation"

    async def fetch_job(ledger: Any) -> dict[str, Any]:
        if jobless := await listing.explain_jobless_task(ledger, any_id, settings.time_zone):
            raise jobless  # `issue:12` must not lead to an earlier task's job
        try:
            job_id = await admin.find_job(ledger, any_id)
            job = await admin.read_job(ledger, job_id, order_per_conversation=per_conversation)
        except NoSuchJobError as error:
            known = await explain_event(ledger, any_id) or await explain_delivery(ledger, any_id)
            raise known or error from None
        task_id = job.pop("issue_task")
        status = task_id and await listing.read_issue_status(ledger, task_id, settings.time_zone)
        return job | {"issue_status": status}

    return with_ledger(fetch_job)


@click.command()
@click.argument("job_id", metavar="JOB")
@click.option("--note", required=True, help="The outcome you found; stored with the job.")
@json_option
@click.pass_obj
def resolve(output: Output, job_id: str, note: str) -> None:
    """Close an ambiguous or dead job. Nothing is sent.

    \b
    Example:
      a2a-bridge resolve 0f3c… --note 'the agent has no such message'
    """
    from corral.bridge.ledger.operators import admin

    change_ledger(lambda ledger, by: admin.resolve(ledger, job_id, note, by=by))
    output.show({"ok": True, "job_id": job_id}, f"job {job_id} is resolved")


@click.command()
@click.argument("job_id", metavar="JOB")
@json_option
@click.pass_obj
def cancel(output: Output, job_id: str) -> None:
    """Cancel a queued or running job.

    \b
    Example:
      a2a-bridge cancel 0f3c…
    """
    from corral.bridge.ledger.operators import admin

    outcome = change_ledger(lambda ledger, by: admin.cancel(ledger, job_id, by=by))
    text = "is cancelled" if outcome == "ended" else "will be cancelled by its worker"
    output.show({"ok": True, "job_id": job_id, "cancel": outcome}, f"job {job_id} {text}")


COMMANDS: Final = (jobs, resolve, cancel)
