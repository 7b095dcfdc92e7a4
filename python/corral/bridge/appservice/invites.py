"""Accept or decline invitations of ghosts, including those sent while the bridge was down.

Invitations are not stored: the homeserver keeps each one until it is answered.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Final, Protocol, TypeVar

from corral.bridge.appservice.events import Invite
from corral.bridge.limits import Policy
from corral.bridge.ports import (
    AuthFailed,
    Forbidden,
    Joined,
    JoinResult,
    Limited,
    Problem,
    TooLarge,
    Unreachable,
)
from corral.core import logs
from corral.core.backoff import Backoff

WAITING_MAX: Final = 10_000
CONCURRENCY: Final = 16  # concurrent requests
ATTEMPTS_MAX: Final = 20
BACKOFF_MAX_S: Final = 30.0
DECLINED: Final = "You are not allowed to invite this agent here. Ask the operator for access."

_log = logs.get("bridge.joining")
AnswerT = TypeVar("AnswerT")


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
        self._waiting: asyncio.Queue[tuple[str, str, bool]] = asyncio.Queue()
        self._open: set[tuple[str, str, bool]] = set()
        self._at_once = asyncio.Semaphore(CONCURRENCY)

    def enqueue(self, invites: Sequence[Invite]) -> None:
        """Queue invitations without blocking. Past the limit, the next start finds them."""
        for invite in invites:
            self._enqueue_invite(invite.ghost, invite.room_id, invite.sender)

    def _enqueue_invite(self, ghost: str, room_id: str, sender: str) -> None:
        invite = (ghost, room_id, self._policy.may_invite(sender, room_id, ghost))
        if invite not in self._open and len(self._open) < WAITING_MAX:
            self._open.add(invite)
            self._waiting.put_nowait(invite)

    async def run(self) -> None:
        """Answer invitations until cancelled."""
        async with asyncio.TaskGroup() as group:
            for ghost in self._ghosts:
                group.create_task(self._enqueue_pending(ghost))
            while True:
                group.create_task(self._handle_invite(*await self._waiting.get()))

    async def _call_homeserver(
        self, ask: Callable[[], Awaitable[AnswerT]]
    ) -> AnswerT | Unreachable:
        async with self._at_once:
            try:
                return await ask()
            except Exception as error:  # an error in one room must not stop the others
                _log.error("internal error", **logs.fault(error))
                return Unreachable("fault")

    async def _enqueue_pending(self, ghost: str) -> None:
        backoff = Backoff(0.5, BACKOFF_MAX_S)
        while True:
            pending = await self._call_homeserver(lambda: self._host.invitations(ghost))
            if not isinstance(pending, Limited | Unreachable | AuthFailed):
                break
            await asyncio.sleep(backoff.next_s())
        for room_id, sender in pending if isinstance(pending, Sequence) else ():
            self._enqueue_invite(ghost, room_id, sender)

    async def _handle_invite(self, ghost: str, room_id: str, allowed: bool) -> None:
        try:
            if allowed:
                await self._join_with_retries(ghost, room_id)
                return
            _log.info("invitation not accepted", ghost=ghost, room_id=room_id)
            if decline := self._decline:
                await self._call_homeserver(lambda: decline(ghost, room_id, DECLINED))
        finally:
            self._open.discard((ghost, room_id, allowed))

    async def _join_with_retries(self, ghost: str, room_id: str) -> None:
        backoff = Backoff(0.2, BACKOFF_MAX_S)
        for _ in range(ATTEMPTS_MAX):
            answer = await self._call_homeserver(lambda: self._accept(ghost, room_id))
            if isinstance(answer, Joined):
                _log.info("joined", ghost=ghost, room_id=room_id)
                return
            if isinstance(answer, Forbidden | TooLarge):
                _log.info("could not join the room", ghost=ghost, room_id=room_id, code=answer.code)
                return
            pause_s = answer.retry_after_ms / 1000 if isinstance(answer, Limited) else 0.0
            await asyncio.sleep(max(pause_s, backoff.next_s()))
        _log.warning(
            "could not join the room", ghost=ghost, room_id=room_id, code="tries_exhausted"
        )
