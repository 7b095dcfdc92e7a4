"""Post the notices of jobs that were denied at admission or cancelled while they waited."""

from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any, Final

from corral.bridge import crashpoints, ids, ports
from corral.bridge.domain import BUDGET_REASONS, DELIVERY_BUDGET_S, Reason, error_code
from corral.bridge.ids import Stage
from corral.bridge.ledger.database import Ledger
from corral.bridge.ledger.transactions import audit
from corral.bridge.ledger.worker_lock import SQL
from corral.bridge.matrix import messages, portals, resend
from corral.bridge.matrix.directory import Room
from corral.bridge.worker import hints
from corral.bridge.worker.job.context import AuthBackoff, Policy
from corral.bridge.worker.job.homeserver import Homeserver
from corral.core import logs
from corral.core.crashpoints import crashpoint
from corral.core.sqlfiles import load_sql

REFUSALS: Final = load_sql("corral.bridge", "sql/refusals.sql")
NOTICE_BATCH: Final = 16
FOLD_WAIT_MAX: Final = timedelta(minutes=2)

_log = logs.get("bridge.coordinator")


@dataclass(frozen=True)
class DenialNotices:
    ledger: Ledger
    rooms: ports.Rooms
    contents: ports.Contents
    homeserver: Homeserver
    policy: Policy
    pauses: AuthBackoff

    async def post_due(self) -> None:
        if AuthBackoff.MATRIX in self.pauses.paused_peers():
            return
        pause = timedelta(seconds=self.policy.retry_max_s)
        is_folded = self.homeserver.rules.has_accounts
        if is_folded:
            await self.ledger.execute(REFUSALS["fold_refusals"], FOLD_WAIT_MAX)
        for row in await self.ledger.fetch(SQL["notices"], pause, NOTICE_BATCH, is_folded):
            await self._post_notice(row)

    async def _post_notice(self, row: Any) -> None:
        """Post one notice. It is retried when due again, under the same transaction id."""
        job_id = row["job_id"]
        late = row["age_s"] > DELIVERY_BUDGET_S
        faulty = False
        txn_id = ids.matrix_txn(Stage.NOTICE, 0, job_id, row["ghost"])
        try:
            response = await self._send_notice(row, txn_id)
        except Exception as error:  # one failure must not block the remaining notices
            _log.error("internal error", job_id=job_id, **logs.fault(error))
            response = ports.Unreachable("fault")
            faulty = True
        self.pauses.record_response(AuthBackoff.MATRIX, response)
        if isinstance(response, ports.AuthFailed):
            self.pauses.pause(AuthBackoff.MATRIX, self.policy.retry_max_s)
        if isinstance(response, ports.Sent):
            crashpoint(crashpoints.NOTICE_SENT)
            await self.ledger.execute(SQL["notice_sent"], job_id, response.event_id, None)
            audit.log_event(job_id, row["room_id"], response.event_id, txn_id)
        elif isinstance(response, ports.Forbidden | ports.TooLarge):
            code = error_code(response.code)
            await self.ledger.execute(SQL["notice_sent"], job_id, None, code)
        elif isinstance(response, ports.Limited):
            wait = timedelta(milliseconds=response.retry_after_ms)
            await self.ledger.execute(REFUSALS["retry_notice"], job_id, wait)
        elif late and (faulty or self.pauses.is_available(AuthBackoff.MATRIX)):
            # Give up on an overdue notice, unless the failure is an outage of the homeserver.
            await self.ledger.execute(SQL["notice_sent"], job_id, None, "budget")

    async def _compose_notice(self, row: Any, room: Room, txn_id: str) -> ports.Content:
        where = messages.locate_job(
            row["room_id"], row["event_id"], row["thread_root"], row["origin"], row["origin_name"]
        )
        where = replace(where, canceled_by=row["canceled_by"])
        if row["notice_pending"] in BUDGET_REASONS:
            reset = self.policy.limits.budgets.describe_reset(row["terminal_at"])
            where = replace(where, note=reset)
        if row["excerpt"] and not row["canceled_by"]:  # a schedule's owner is not watching
            note = f"{where.note} {messages.PURPOSE} {row['excerpt']}".lstrip()
            where = replace(where, note=note, notify=row["sender"] or None)
        counts = {}
        if self.homeserver.rules.has_accounts and row["notice_pending"] != Reason.CANCELED:
            counts = dict(await self.ledger.fetch(REFUSALS["count_refusals"], row["job_id"]))
        if Reason.ATTACHMENT_TOO_LARGE in {row["notice_pending"], *counts}:
            limit = messages.describe_file_limit(self.homeserver.rules.attachment_max_bytes)
            where = replace(where, note=f"{limit} {where.note}".rstrip())
        if sum(counts.values()) > 1:
            content = messages.summarise_refusals(counts, where, our_id=txn_id)
        else:
            hint = await hints.compose_hint(self.ledger, row, is_bridged=room.bridged)
            where = replace(where, hint=hint)
            content = self.contents.notice(where, row["notice_pending"], our_id=txn_id)
        if room.bridged:
            content = portals.adapt_content(content, row["thread_root"])
        return content

    async def _send_notice(self, row: Any, txn_id: str) -> ports.PostResult:
        """Post as the job's ghost. If that is refused, use another ghost or join the room."""
        ghost = row["ghost"]
        room_id = row["room_id"]
        room = await self.homeserver.directory.get(room_id, self.homeserver.cache_age_s)
        if not isinstance(room, Room):
            return room
        content = await self._compose_notice(row, room, txn_id)

        async def send(speaker: str) -> ports.PostResult:
            post = resend.Post(speaker, room_id, txn_id, content)
            return await resend.send_once(self.homeserver.client, post, row["age_s"])

        response = await send(ghost)
        if not isinstance(response, ports.Forbidden):
            return response
        if room.ghosts and ghost not in room.ghosts:  # a member speaks for an absent agent
            return await send(room.ghosts[0])
        joined = await self.rooms.join(ghost, room_id)
        return await send(ghost) if isinstance(joined, ports.Joined) else response
