"""Stop a pull request's follow-ups. A trigger records the stops that cancel a job."""

from typing import Any, Final

from corral.bridge import ids
from corral.bridge.chat import pull_texts
from corral.bridge.connection import Connection
from corral.bridge.domain import ControlKind
from corral.bridge.incoming import RoomNotice
from corral.bridge.ledger import steering
from corral.bridge.ledger.admission_plan import NewControl, Plan
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/pulls.sql")
_INTAKE: Final = load_sql("corral.bridge", "sql/intake.sql")


async def apply_stop(connection: Connection, stop: RoomNotice) -> None:
    """Apply a `!stop` in reply to a pull request's message, and word its reply."""
    pull = await connection.fetchrow(SQL["find_by_message"], stop.refers_to, stop.room_id)
    if pull is None:
        text = pull_texts.NOT_FOLLOWED
    elif pull["owner"] == stop.sender or stop.by_power:
        await _cancel_turns(connection, pull, stop)
        await connection.execute(SQL["stop"], pull["ghost"], pull["pull"])
        text = pull_texts.format_stop(pull["number"])
    else:
        text = pull_texts.NOT_YOURS
    await connection.execute(steering.SQL["set_reply"], stop.notice_id, text)


async def _cancel_turns(connection: Connection, pull: Any, stop: RoomNotice) -> None:
    """Cancel those that have begun. The others become their notices."""
    for turn in await connection.fetch(SQL["lock_turns"], pull["ghost"], pull["pull"]):
        if not turn["is_unclaimed"]:
            plan = Plan(controls=[_make_cancellation(turn, stop)])
            await connection.execute(_INTAKE["control"], *plan.control_columns())
        elif turn["is_retry"]:
            await connection.execute(_INTAKE["cancel_queued"], [turn["job_id"]], [stop.sender])


def _make_cancellation(turn: Any, stop: RoomNotice) -> NewControl:
    kind = ControlKind.CANCEL
    event_id = stop.reply_to or ""
    generation = turn["input_generation"]
    return NewControl(
        control_id=ids.control(turn["job_id"], kind, event_id, 0),
        job_id=turn["job_id"],
        kind=kind,
        source_event=event_id,
        sender=stop.sender,
        input_generation=generation,
        fingerprint=ids.fingerprint(kind, event_id, stop.sender, generation, ""),
        payload=None,
        message_id=None,
    )
