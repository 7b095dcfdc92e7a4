"""Follow an account's `/sync`, in place of an appservice's transactions.

The position is stored only after its events, or their gaps, are in the ledger, and together with
its room keys: the next sync makes the homeserver delete those. A kill in between repeats a batch,
which the ledger recognises.
"""

import asyncio
import contextlib
import random
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, ClassVar, Final, Protocol
from urllib.parse import quote

from mautrix.api import Method

from corral.bridge import crashpoints
from corral.bridge.account import session
from corral.bridge.account.claims import BATCHES_TYPE
from corral.bridge.account.gaps import Gaps, read_delay_s
from corral.bridge.account.problems import NOT_OURS, SHARED
from corral.bridge.account.session import SQL, Account, AccountError
from corral.bridge.account.timeline import Event, Span, build_filter
from corral.bridge.connection import Connection
from corral.bridge.domain import Reason
from corral.bridge.errors import BridgeError
from corral.bridge.incoming import REFUSED
from corral.bridge.intake.parsing.events import Invite
from corral.bridge.ledger import restores
from corral.bridge.ledger.database import Ledger
from corral.bridge.matrix.api import (
    REQUEST_ERRORS,
    BadResponseError,
    HomeserverError,
    error_code,
    read_optional,
)
from corral.bridge.matrix.fields import as_dict, as_id, as_int, as_text
from corral.bridge.matrix.messages import OUR_ID
from corral.bridge.matrix.sync import SYNC_WAIT_S, parse_response
from corral.core import logs
from corral.core.backoff import Backoff
from corral.core.crashpoints import crashpoint
from corral.core.errors import CorralError

AT_ONCE_MAX: Final = 100  # events per admission
RETRY_MAX_S: Final = 5.0
_MEMBER: Final = "m.room.member"
_MESSAGES: Final = ("m.room.message", "m.room.encrypted")

_log = logs.get("bridge.account")


class PositionMovedError(BridgeError):
    """Another process has synced, or the ledger was restored."""

    code: ClassVar[str] = "sync_position_moved"


class KeyReceiver(Protocol):
    """The account's encryption device."""

    def receive_keys(self) -> contextlib.AbstractAsyncContextManager[None]: ...

    async def store_sync(
        self, response: Event, advance: Callable[[Connection | Ledger], Awaitable[None]]
    ) -> None: ...


@dataclass
class AccountSync:
    """`tried` is set after the first attempt to sync, and `synced` after the first success."""

    agent: str
    account: Account
    homeserver_url: str
    ledger: Ledger
    admit: Callable[[Sequence[Event]], Awaitable[None]]
    invited: Callable[[Sequence[Invite]], None]
    device: KeyReceiver | None = None
    tried: asyncio.Event = field(default_factory=asyncio.Event)
    synced: asyncio.Event = field(default_factory=asyncio.Event)
    was_displaced: bool = False  # by another deployment, and it has not synced since
    _failure: str = ""
    _batches: int = 0  # as announced to the homeserver
    _announcing: asyncio.Lock = field(default_factory=asyncio.Lock)

    def __post_init__(self) -> None:
        self._gaps = Gaps(self.account, self.ledger, self._admit_events, self._announce_batches)

    @property
    def is_failing(self) -> bool:
        return bool(self._failure)

    async def run(self, active: asyncio.Event) -> None:
        """Sync while `active` is set. After any failure, start again from the stored state."""
        backoff = Backoff(0.1, RETRY_MAX_S)
        user_id = self.account.user_id
        while await active.wait():
            try:
                async with self._gaps.keep_filling():
                    await self._follow(active, backoff)
                continue
            except (*REQUEST_ERRORS, CorralError) as error:
                code = error_code(error)
                if code != self._failure and not isinstance(error, AccountError):
                    _log.warning("sync failed; retrying", user_id=user_id, code=code)
                self._failure = code
                if self.account.problem in NOT_OURS:
                    self.was_displaced = True
                delay_s = read_delay_s(error)
            except Exception as error:
                _log.error("internal error in the sync", user_id=user_id, **logs.fault(error))
                self._failure = "fault"
                delay_s = 0.0
            self.tried.set()
            await asyncio.sleep(max(delay_s, backoff.next_s()))

    async def _follow(self, active: asyncio.Event, backoff: Backoff) -> None:
        """Return when this process stands by, or a login may have changed the device."""
        account = self.account
        await session.add_account(self.ledger, account.user_id, self.homeserver_url)
        await self._detect_restore()
        receiving_keys = self.device.receive_keys() if self.device else contextlib.nullcontext()
        async with receiving_keys:
            logins = account.logins
            wait_s = 0  # the first sync returns at once
            while active.is_set():
                announced = self._batches  # a gap may add one while the row is read
                row = await self.ledger.fetchrow(SQL["account"], account.user_id)
                has_synced = wait_s > 0
                if has_synced and row["batches"] < announced:
                    raise PositionMovedError("the ledger was restored")
                account.problem = account.problem or row["problem"]  # a worker's, to clear it
                asked_s = time.monotonic()
                since, response = await self._fetch_sync(row["position"], wait_s)
                if account.guard:
                    await account.guard.check_sync(response)
                if account.logins != logins or not active.is_set():
                    return
                await self._store_batch(row, since, response, asked_s)
                if self._failure:
                    _log.info("sync works again", user_id=account.user_id)
                self._failure = ""
                wait_s = SYNC_WAIT_S
                backoff.reset()
                self.was_displaced = False
                self.synced.set()
                self.tried.set()

    async def _detect_restore(self) -> None:
        """The homeserver keeps the number of stored batches. A restored ledger has fewer."""
        account = self.account
        announced = await read_optional(account.request(Method.GET, self._batches_path)) or {}
        known = as_int(announced.get("batches")) or 0
        if await self.ledger.fetchval(SQL["mark_restored"], account.user_id, known):
            await self.ledger.execute(restores.SQL["record"])
            _log.warning(
                "the ledger was restored; earlier messages will not run", user_id=account.user_id
            )
        row = await self.ledger.fetchrow(SQL["account"], account.user_id)

        self._batches = known
        await self._announce_batches(row["batches"])
        if account.problem is None and row["problem"] is not None:
            await self.ledger.execute(SQL["save_problem"], account.user_id, None, None)

    async def _announce_batches(self, batches: int) -> None:
        async with self._announcing:
            if batches > self._batches:
                await self.account.request(Method.PUT, self._batches_path, {"batches": batches})
                self._batches = batches

    @property
    def _batches_path(self) -> str:
        return f"user/{quote(self.account.user_id, safe='')}/account_data/{BATCHES_TYPE}"

    async def _fetch_sync(self, position: str | None, wait_s: int) -> tuple[str | None, Event]:
        """Return the position that was used, and the response."""
        # Synapse caches the response to an identical request.
        query = {"timeout": str(wait_s * 1000 + random.randrange(200)), "set_presence": "offline"}
        query["filter"] = build_filter(with_events=position is not None)
        if position is not None:
            try:
                return position, await self.account.request(
                    Method.GET, "sync", since=position, **query
                )
            except HomeserverError as error:
                if error.http_status != 400:  # the homeserver no longer knows the position
                    raise
        return None, await self.account.request(Method.GET, "sync", **query)

    async def _store_batch(
        self, row: Any, since: str | None, response: Event, asked_s: float
    ) -> None:
        user_id = self.account.user_id
        position = as_text(response.get("next_batch"))
        if not position:
            raise BadResponseError("no sync position")
        events: list[Event] = []
        if row["position"] is not None:  # a first start answers no old history
            span = Span.of(row, since, position, time.monotonic() - asked_s)
            events = await self._gaps.admit_rooms(response, span, row["position"])

        has_incoming = any(event.get("sender") != user_id for event in events)
        new_batches = 1 if has_incoming else 0
        batches = row["batches"]
        if events:
            crashpoint(crashpoints.BATCH_ADMITTED)

        async def advance(database: Connection | Ledger) -> None:
            nonlocal batches
            batches = await database.fetchval(
                SQL["advance"], user_id, row["position"], position, new_batches
            )
            if batches is None:
                raise PositionMovedError("the sync position was changed by another process")

        if self.device:
            await self.device.store_sync(response, advance)
        else:
            await advance(self.ledger)
        if events:
            crashpoint(crashpoints.POSITION)

        invitations = parse_response(position, response, user_id).invitations
        self.invited(
            [
                Invite(event_id="", room_id=room_id, sender=sender, ghost=self.agent)
                for room_id, sender in invitations
            ]
        )
        await self._announce_batches(batches)

    async def _admit_events(self, events: Sequence[Event], span: Span) -> None:
        user_id = self.account.user_id
        if len(events) > AT_ONCE_MAX:
            await self.ledger.execute(SQL["mark_backlog"], user_id)
        if any(_is_from_other_client(event, user_id) for event in events):
            _log.warning(f"the account {SHARED.text}", user_id=user_id, hint=SHARED.hint)
            await self.ledger.execute(SQL["mark_shared"], user_id)
        members = [as_id(event.get("sender")) for event in events if event.get("type") == _MEMBER]
        if members:
            await self.ledger.execute(SQL["mark_known"], user_id, members)

        for start in range(0, len(events), AT_ONCE_MAX):
            part = events[start : start + AT_ONCE_MAX]
            # An event's age is as of the response, so add the time that has passed since.
            waited_ms = int((time.monotonic() - span.received_s) * 1000)
            for event in part:
                age_ms = as_int(as_dict(event, "unsigned").get("age"))
                if age_ms is not None:
                    event["unsigned"]["age"] = age_ms + waited_ms
                if span.is_restored:
                    event[REFUSED] = Reason.MAY_HAVE_RUN
            await self.admit(part)


def _is_from_other_client(event: Event, user_id: str) -> bool:
    content = as_dict(event, "content")
    is_message = event.get("type") in _MESSAGES and bool(content)
    return is_message and event.get("sender") == user_id and OUR_ID not in content
