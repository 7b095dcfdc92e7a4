"""Agents for `send_trial`. Each can be started and killed, and records the work that it starts."""

import re
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any, ClassVar, Final

from corral.bridge.domain import Reason
from corral.gateway import crashpoints as points
from tests.contract.kit import AGENT, PAIRS, House
from tests.harness.a2a.peers import sdk_words
from tests.harness.armed_process import ArmedProcess
from tests.harness.gateway_process import SOURCE, GatewayProcess


class Side(ABC):
    """An agent under test, with its files in the trial's `folder`.

    `ends` holds the allowed outcomes, `agent` the bridge's policy for it, and `http` its address.
    """

    points: ClassVar[Sequence[str]] = ()  # its crash points
    agent: ClassVar[Mapping[str, Any]] = {}
    ends: ClassVar[frozenset[Reason]]
    reconcile_timeout_s: ClassVar[float] = 1.0

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.http: Mapping[str, Any] = {}
        self.process: ArmedProcess
        self.place = folder / "agent"  # its socket

    @abstractmethod
    def live(self) -> AbstractAsyncContextManager[None]:
        """Create `process`, without starting it, and its dependencies."""

    @abstractmethod
    def begun(self, rows: Sequence[Any], texts: Mapping[str, str]) -> Counter[str]:
        """Count agent starts by event id. `rows` are the jobs, and `texts` the events' texts."""

    def noted(self) -> str:
        """The agent's own log of starts."""
        log = self.folder / "begun"
        return log.read_text() if log.exists() else ""


class ThroughGateway(Side):
    """The gateway, Redis and cowboy, with an agent that logs its prompts."""

    points = (points.SENT, points.ADDED, points.PUBLISHED)
    agent: ClassVar[Mapping[str, Any]] = {"idempotent": True}
    ends = frozenset({Reason.ANSWERED})
    reconcile_timeout_s = 60.0  # the default

    @asynccontextmanager
    async def live(self) -> AsyncIterator[None]:
        note = ["/usr/bin/tee", "-a", str(self.folder / "begun")]
        runner = {"kind": "exec", "command": note, "turn_timeout_s": 60}
        async with House(PAIRS[1], only=(SOURCE,), changes={SOURCE: {"runner": runner}}) as house:
            await house.start()
            process = GatewayProcess(self.folder / "gateway", house.topology, AGENT)
            self.process, self.http = process, {
                "url": process.url, "token_file": str(process.token), **self.agent,
            }  # fmt: skip
            self.place = process.place
            yield

    def begun(self, rows: Sequence[Any], texts: Mapping[str, str]) -> Counter[str]:
        events = {text.partition(" ")[2]: event for event, text in texts.items()}
        return Counter(events.get(text, text) for text in re.findall(r"<\d+>", self.noted()))


class SdkProcess(ArmedProcess):
    """An SDK agent, which has no crash points."""

    def words(self, hits: Path, arms: Sequence[str]) -> list[str]:
        place = self.folder / "agent"
        place.unlink(missing_ok=True)
        return sdk_words("1", place, "--log", str(self.folder / "begun"))


class PlainSdk(Side):
    """An unmodified official SDK agent. It loses its tasks when killed."""

    ends = frozenset({Reason.ANSWERED, Reason.CALL_UNCERTAIN, Reason.TASK_LOST})

    @asynccontextmanager
    async def live(self) -> AsyncIterator[None]:
        self.process = SdkProcess(self.folder, "sdk", "")
        self.http = {"url": f"unix:{self.place}:/"}
        yield

    def begun(self, rows: Sequence[Any], texts: Mapping[str, str]) -> Counter[str]:
        events = {row["a2a_message_id"]: row["event_id"] for row in rows}
        return Counter(events.get(ident, ident) for ident in self.noted().split())


class ReconciledSdk(PlainSdk):
    """The same agent, but the bridge queries its tasks before abandoning a call."""

    agent: ClassVar[Mapping[str, Any]] = {"reconcile": True}


SIDES: Final[Mapping[str, type[Side]]] = {
    "gateway": ThroughGateway,
    "sdk": PlainSdk,
    "sdk-reconciled": ReconciledSdk,
}
