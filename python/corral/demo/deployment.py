"""A local deployment whose messages and replies are recorded for the checker."""

from contextlib import suppress
from functools import cached_property

import redis

from corral.demo.checker.evidence import Policy
from corral.demo.plan import SECRET_WORD
from corral.demo.workload import Board, Reader, Sender
from corral.local.servers import wait
from corral.local.stack.cowboy import DAEMON, AgentStack, Options


class Deployment(AgentStack):
    def __init__(self, options: Options) -> None:
        super().__init__(options, self.board.in_flight)

    @cached_property
    def board(self) -> Board:
        return Board()

    def sender(self, source: str) -> Sender:
        """A client with the source's identity that sends and records."""
        return Sender(
            self.topology,
            self.agent,
            source,
            self.board,
            protocol=self.options.protocol,
            down=self.down,
        )

    def reader(self, source: str, *, trim: bool = False) -> Reader:
        """Return a client that reads and records the source's outbox under its identity."""
        return Reader(
            self.topology,
            self.agent,
            source,
            self.board,
            protocol=self.options.protocol,
            trim=trim,
        )

    def policies(self) -> dict[str, Policy]:
        return {
            name: Policy(
                ack=source["ack"],
                on_interrupt=source["on_interrupt"],
                runner=source["runner"]["kind"],
                dispatch_attempts_max=source.get("dispatch_attempts_max", 3),
            )
            for name, source in self.sources.items()
        }

    def words_in_logs(self) -> list[str]:
        """Log files that contain content of a message or a secret."""
        words = [SECRET_WORD, *self.topology.secret_words(), self.server.admin.password]
        needles = [word.encode() for word in words]
        leaks = []
        for path in sorted(self.supervisor.logs.iterdir()):
            data = path.read_bytes()
            # Name the word by its index, so that the report does not leak it again.
            leaks += [
                f"{path.name}: {index}" for index, needle in enumerate(needles) if needle in data
            ]
        return leaks

    async def until_quiet(self, timeout_s: float, *, awaiting: bool = True) -> bool:
        """Wait until all replies have arrived and nothing is pending. Return False on timeout."""

        async def quiet() -> bool:
            if awaiting and self.board.waiting:
                return False
            with suppress(redis.RedisError, OSError):
                for name in self.sources:
                    pending, lag, markers = await self.state_of(name)
                    # Under `ack = reply`, a held turn's entry stays pending until it ends.
                    waits = self.board.held(name) if self.sources[name]["ack"] == "reply" else 0
                    if pending > waits or lag or markers:
                        return False
                running = self.supervisor.services[DAEMON].running
                return not running or await self.no_open_turns(self.agent)
            return False

        try:
            return await wait.until_async(quiet, timeout_s, "all services to become idle")
        except wait.WaitTimeoutError:
            return False
