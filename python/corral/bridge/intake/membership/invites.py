"""Accept or decline invitations of ghosts, including those sent while the bridge was down.

Invitations are not stored: the homeserver keeps each one until it is answered.
"""

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final, Protocol

from corral.bridge.intake.parsing.events import Invite
from corral.bridge.limits import Policy
from corral.bridge.ports import (
    AuthFailed,
    Joined,
    JoinResult,
    Limited,
    Problem,
    Unreachable,
)
from corral.core import logs
from corral.core.backoff import Backoff

WAITING_MAX: Final = 10_000
CONCURRENCY: Final = 16  # concurrent requests
ATTEMPTS_MAX: Final = 20  # with backoff; further ones only while the invitation is pending
REPORT_AFTER_ATTEMPTS: Final = 3
SLOW_RETRY_S: Final = 600.0
BACKOFF_MAX_S: Final = 30.0
DECLINED: Final = "You are not allowed to invite this agent here. Ask the operator for access."

_FINAL_CODES: Final = frozenset({"removed_from_room", "not_a_member", "ghost_unknown"})

_log = logs.get("bridge.joining")


class Host(Protocol):
    """The homeserver calls that `InviteHandler` needs."""

    async def join(self, ghost: str, room_id: str) -> JoinResult: ...

    async def invitations(self, ghost: str) -> Sequence[tuple[str, str]] | Problem: ...


class InviteHandler:
    """`enqueue` queues invitations; `run` answers them concurrently.

    `accept` replaces `host.join`. Without `decline`, a refused invitation is left pending.
    """

    def __init__(
        self,
        host: Host,
        policy: Policy,
        ghosts: Mapping[str, str],
        *,
        accept: Callable[[str, str], Awaitable[JoinResult]] | None = None,
        decline: Callable[[str, str, str], Awaitable[Problem | None]] | None = None,
    ) -> None:
        self._accept = accept or host.join
        self._decline = decline
        self._host = host
        self._policy = policy
        self._ghosts = tuple(ghosts)
        # An invitation is its ghost, its room, and whether the policy allows it.
        self._waiting: asyncio.Queue[tuple[str, str, bool]] = asyncio.Queue()
        self._open: dict[tuple[str, str, bool], asyncio.Event] = {}  # set by a new invitation
        self.failing: set[tuple[str, str]] = set()  # ghosts and the rooms that they cannot join
        self._at_once = asyncio.Semaphore(CONCURRENCY)

    def enqueue(self, invites: Sequence[Invite]) -> None:
        """Queue invitations without blocking. Past the limit, the next start finds them."""
        for invite in invites:
            self._enqueue_invite(invite.ghost, invite.room_id, invite.sender)

    def _enqueue_invite(self, ghost: str, room_id: str, sender: str) -> None:
        is_allowed = self._policy.may_invite(sender, room_id, ghost)
        invite = (ghost, room_id, is_allowed)
        if not is_allowed and invite not in self._open:
            hint = self._policy.explain_refused_invitation(sender, ghost)
            _log.warning(
                "invitation not accepted", ghost=ghost, room_id=room_id, user_id=sender, hint=hint
            )
        if invite in self._open:
            # A new invitation ends the backoff delay of a join that keeps failing.
            if (ghost, room_id) in self.failing:
                self._open[invite].set()
        elif len(self._open) < WAITING_MAX:
            self._open[invite] = asyncio.Event()
            self._waiting.put_nowait(invite)

    async def run(self) -> None:
        """Answer invitations until cancelled."""
        async with asyncio.TaskGroup() as group:
            for ghost in self._ghosts:
                group.create_task(self._enqueue_pending(ghost))
            while True:
                ghost, room_id, allowed = await self._waiting.get()
                group.create_task(self._handle_invite(ghost, room_id, allowed))

    async def _call_homeserver[AnswerT](
        self, ask: Callable[[], Awaitable[AnswerT]]
    ) -> AnswerT | Unreachable:
        async with self._at_once:
            try:
                return await ask()
            except Exception as error:  # an error in one room must not stop the others
                _log.error("internal error", **logs.fault(error))
                return Unreachable("fault")

    async def _enqueue_pending(self, ghost: str) -> None:
        """Queue the invitations that the homeserver already has for the ghost."""
        backoff = Backoff(0.5, BACKOFF_MAX_S)
        while True:
            pending = await self._call_homeserver(lambda: self._host.invitations(ghost))
            if not isinstance(pending, Limited | Unreachable | AuthFailed):
                break
            await asyncio.sleep(backoff.next_s())
        if isinstance(pending, Sequence):
            for room_id, sender in pending:
                self._enqueue_invite(ghost, room_id, sender)

    async def _handle_invite(self, ghost: str, room_id: str, allowed: bool) -> None:
        try:
            if allowed:
                await self._join_with_retries(ghost, room_id)
                return
            if decline := self._decline:
                await self._call_homeserver(lambda: decline(ghost, room_id, DECLINED))
        finally:
            del self._open[ghost, room_id, allowed]
            self.failing.discard((ghost, room_id))

    async def _join_with_retries(self, ghost: str, room_id: str) -> None:
        """A refusal is retried too: the room's server may not know of the invitation yet."""
        backoff = Backoff(0.2, BACKOFF_MAX_S)
        invited_again = self._open[ghost, room_id, True]
        for attempt in itertools.count(1):
            invited_again.clear()
            result = await self._call_homeserver(lambda: self._accept(ghost, room_id))
            if isinstance(result, Joined):
                _log.info("joined", ghost=ghost, room_id=room_id)
                return
            code = getattr(result, "code", "limited")
            if code in _FINAL_CODES or not await self._may_retry(ghost, room_id, attempt):
                _log.info("could not join the room", ghost=ghost, room_id=room_id, code=code)
                return
            if attempt == REPORT_AFTER_ATTEMPTS:
                _log.warning(
                    "could not join the room; retrying", ghost=ghost, room_id=room_id, code=code
                )
                self.failing.add((ghost, room_id))
            if isinstance(result, Limited):
                await asyncio.sleep(result.retry_after_ms / 1000)
            with contextlib.suppress(TimeoutError):
                delay_s = backoff.next_s() if attempt < ATTEMPTS_MAX else SLOW_RETRY_S
                await asyncio.wait_for(invited_again.wait(), delay_s)

    async def _may_retry(self, ghost: str, room_id: str, attempt: int) -> bool:
        """From `ATTEMPTS_MAX` on, give up once the invitation is known to be gone."""
        if attempt < ATTEMPTS_MAX:
            return True
        pending = await self._call_homeserver(lambda: self._host.invitations(ghost))
        return not isinstance(pending, Sequence) or room_id in dict(pending)
