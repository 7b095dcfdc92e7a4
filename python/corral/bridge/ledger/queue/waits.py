"""Find what the open jobs wait for, for `!status` and for the notices to their senders."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Final

from corral.bridge.ledger.database import Ledger
from corral.bridge.wait_causes import Cause, compose_notice
from corral.core.sqlfiles import load_sql

SQL: Final = load_sql("corral.bridge", "sql/waits.sql")
SLOTS_SQL: Final = load_sql("corral.bridge", "sql/slots.sql")
NOTICE_AFTER_S: Final = 5.0
TRANSIT_NOTICE_AFTER_S: Final = 15.0
UNSENT_NOTICES_MAX: Final = 32


@dataclass(frozen=True, slots=True, kw_only=True)
class Waits:
    """The settings that explain why a job has not been claimed. None: no limit is known."""

    order_per_conversation: bool = False
    concurrency: int | None = None
    agent_concurrency: int | None = None
    message_age_max_s: float | None = None
    offline_wait_s: float | None = None

    async def announce(self, ledger: Ledger) -> None:
        """Queue the notices that are due."""
        await self._fetch(
            ledger, "announce", NOTICE_AFTER_S, TRANSIT_NOTICE_AFTER_S, UNSENT_NOTICES_MAX
        )

    async def compose_notice(self, ledger: Ledger, notice_id: str) -> str | None:
        """Return a queued notice's text, or None if its wait has ended."""
        rows = await self._fetch(ledger, "find", notice_id)
        if not rows:
            return None
        row = rows[0]
        left_s = row["left_s"] if row["wait_cause"] else self._find_unclaimed_left_s(row)
        return compose_notice(row["waits_for"], left_s, was_sent=row["was_sent"])

    async def list_room(self, ledger: Ledger, room_id: str) -> Sequence[Any]:
        return await self._fetch(ledger, "room_status", room_id)

    def _find_unclaimed_left_s(self, row: Any) -> float | None:
        """Return the time until an unclaimed job expires, or None if no limit is known."""
        is_offline = row["waits_for"] == Cause.OFFLINE
        limit_s = self.offline_wait_s if is_offline else self.message_age_max_s
        if limit_s is None:
            return None
        if self.message_age_max_s:
            limit_s = min(limit_s, self.message_age_max_s)
        return limit_s - float(row["age_s"])

    async def _fetch(self, ledger: Ledger, name: str, *values: object) -> Sequence[Any]:
        statement = f"WITH {SLOTS_SQL['slots']},\n{SQL['waits']}\n{SQL[name]}"
        return await ledger.fetch(
            statement,
            self.order_per_conversation,
            self.concurrency,
            self.agent_concurrency,
            *values,
        )
