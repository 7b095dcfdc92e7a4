"""The daemon's client for a `tamq run` session."""

import os
import stat
from pathlib import Path
from typing import Any, Final

from corral.tamq.client import AsyncClient
from corral.tamq.errors import TamqError
from corral.tamq.terminal import hostwire, process
from corral.tamq.terminal.base import (
    INJECT_MAX_MS,
    LOOK_MAX_MS,
    Injection,
    Outcome,
    PtyAddress,
    Readiness,
    Ready,
    Terminal,
    Wake,
)

ANSWER_SLACK_MS: Final = 500  # so that the host's own timeouts expire first


class PtyTerminal(Terminal):
    """Holds no resources: each request uses its own connection."""

    def __init__(self, address: PtyAddress) -> None:
        self._address = address
        path = Path(address.socket)
        self._looking = AsyncClient(path, (LOOK_MAX_MS - ANSWER_SLACK_MS) / 1000)
        self._writing = AsyncClient(path, (INJECT_MAX_MS + ANSWER_SLACK_MS) / 1000)

    @property
    def address(self) -> PtyAddress:
        return self._address

    async def readiness(self, wake: Wake | None = None) -> Readiness:
        if blocker := self._check_processes():
            return blocker
        wake_fields = None if wake is None else hostwire.wake_as_dict(wake)
        try:
            answer = await self._looking.request({"op": "readiness", "wake": wake_fields})
            return hostwire.parse_readiness(answer)
        except TamqError, ValueError, KeyError:
            # The session may have ended during the request.
            return self._check_processes() or Readiness(Ready.UNREACHABLE, "host_silent")

    async def inject(self, wake: Wake) -> Injection:
        if blocker := self._check_processes():
            outcome = Outcome.GONE if blocker.state is Ready.GONE else Outcome.NOT_READY
            return Injection(outcome, blocker.reason)
        request: dict[str, Any] = {"op": "inject", "wake": hostwire.wake_as_dict(wake)}
        if not self._is_private():
            return Injection(Outcome.NOT_READY, "socket_not_private")
        try:
            return hostwire.parse_injection(await self._writing.request(request))
        except (TamqError, ValueError, KeyError) as error:
            if isinstance(error.__cause__, FileNotFoundError | ConnectionRefusedError):
                return Injection(Outcome.NOT_READY, "host_silent")
            # The outcome is unknown. If the host survives, it reports it on the next attempt.
            return Injection(Outcome.UNKNOWN, "host_silent", typed=True)

    async def capture(self) -> tuple[str, ...]:
        try:
            answer = await self._looking.request({"op": "capture"})
            return tuple(str(line) for line in answer["lines"])
        except (TamqError, KeyError) as error:
            raise OSError(f"cannot inspect the session at {self._address.socket}") from error

    async def close(self) -> None:
        return None

    def _check_processes(self) -> Readiness | None:
        """Return None if both the program and its host are running."""
        try:
            if process.find(self._address.process) is None:
                return Readiness(Ready.GONE, "process_gone")
            if process.find(self._address.host) is None:
                return Readiness(Ready.GONE, "host_gone")
        except OSError:
            return Readiness(Ready.UNREACHABLE, "cannot_look")
        return None

    def _is_private(self) -> bool:
        """Whether our user owns the socket. The client does not check peer credentials."""
        try:
            fd = os.open(self._address.socket, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC)
        except OSError:
            return True  # connecting will report the error
        try:
            status = os.fstat(fd)
        finally:
            os.close(fd)
        return stat.S_ISSOCK(status.st_mode) and status.st_uid == os.getuid()
