"""A contained ACP agent process, with its standard input and output as asyncio streams."""

import asyncio
import contextlib
import os
from collections.abc import Callable

from corral.runner.replies.outcome import TAIL_MAX_BYTES, End
from corral.runner.supervision import spawn
from corral.runner.supervision.containment import kill_all
from corral.runner.supervision.launcher import Launched
from corral.runner.supervision.processes import Process
from corral.runner.supervision.store import RecordStore
from corral.runner.supervision.tether import tether_group

MESSAGE_MAX_BYTES = 32 * 1024 * 1024
EXIT_GRACE_S = 2.0  # for the agent to save its session after end of input


class AgentProcess:
    """`on_exit` is called when the leader exits. `close` must be awaited exactly once."""

    def __init__(self, launched: Launched, store: RecordStore, on_exit: Callable[[], None]) -> None:
        self._child, self._containment, self._record = launched
        self.pid = self._child.pid
        self.exited = asyncio.Event()
        self.stderr_tail = b""
        self.stderr_bytes = 0
        self.on_stderr: Callable[[bytes], None] = lambda _: None
        self._reader = asyncio.StreamReader(limit=2 * MESSAGE_MAX_BYTES)  # `stdout` acts first
        self.stdout = _Stdout(self._reader, self._containment.kill)
        self._store = store
        self._on_exit = on_exit
        self._pipes = contextlib.ExitStack()
        self._stdin: asyncio.WriteTransport | None = None
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(self._child.pidfd, self._leader_exited)
        self._loop.add_reader(self._child.stderr, self._read_stderr)

    async def start(self) -> tuple[asyncio.StreamWriter, asyncio.StreamReader]:
        """Release the start barrier and return the streams. Raises `OSError`."""
        child = self._child
        loop = self._loop
        stdin = self._pipes.enter_context(os.fdopen(child.stdin, "wb", 0))
        stdout = self._pipes.enter_context(os.fdopen(child.stdout, "rb", 0))
        child.stdin = child.stdout = -1  # the file objects own the descriptors now
        reading, _ = await loop.connect_read_pipe(lambda: self.stdout, stdout)
        self._pipes.callback(reading.close)
        flow_control = asyncio.StreamReaderProtocol(asyncio.StreamReader())
        self._stdin, _ = await loop.connect_write_pipe(lambda: flow_control, stdin)
        os.write(child.barrier, spawn.GO)
        child.close("barrier")
        return asyncio.StreamWriter(self._stdin, flow_control, None, loop), self._reader

    def tether(self) -> None:
        """Make the agent's program die with the runner, as its adapter does. Raises `OSError`."""
        self._pipes.enter_context(tether_group(self.pid))

    @property
    def has_output_ended(self) -> bool:
        """Whether the agent has closed its standard output, and all of that has been read."""
        return self._reader.at_eof()

    def list_processes(self) -> list[Process]:
        """Return the agent's live processes, with all that it has started. Raises `OSError`."""
        return [] if self.exited.is_set() else self._containment.list_processes()

    def kill(self) -> None:
        self._containment.kill()

    def kill_all(self) -> None:
        if not self.exited.is_set():
            kill_all(self._containment)

    async def close(self) -> End:
        """Stop the agent, wait until all of its processes are gone, and return how it exited."""
        self._child.close("barrier")
        if self._stdin is not None and not self._stdin.is_closing():
            self._stdin.abort()
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self.exited.wait(), EXIT_GRACE_S)
        self._containment.kill()
        await self.exited.wait()
        await self._containment.prove_gone()
        self._pipes.close()
        self._read_stderr()
        self._loop.remove_reader(self._child.stderr)
        self._containment.release()
        start_error = self._child.start_error()
        exit_status, signal = spawn.reap(self._child)
        self._child.close_all()
        self._store.remove(self._record)
        return End(exit_status, signal, start_error=start_error)

    def _leader_exited(self) -> None:
        self._loop.remove_reader(self._child.pidfd)
        self._containment.kill()
        self.exited.set()
        self._on_exit()

    def _read_stderr(self) -> None:
        with contextlib.suppress(BlockingIOError):
            data = os.read(self._child.stderr, 64 * 1024)
            self.stderr_bytes += len(data)
            self.stderr_tail = (self.stderr_tail + data)[-TAIL_MAX_BYTES:]
            self.on_stderr(data)
            if not data:
                self._loop.remove_reader(self._child.stderr)


class _Stdout(asyncio.StreamReaderProtocol):
    """Keeps a tail for the operator, and limits the length of a line."""

    def __init__(self, reader: asyncio.StreamReader, kill: Callable[[], None]) -> None:
        super().__init__(reader)
        self.tail = b""
        self._line_bytes = 0
        self._kill = kill

    @property
    def overflowed(self) -> bool:
        return self._line_bytes > MESSAGE_MAX_BYTES

    def data_received(self, data: bytes) -> None:
        if self.overflowed:
            return
        self.tail = (self.tail + data)[-TAIL_MAX_BYTES:]
        _, newline, rest = data.rpartition(b"\n")
        if newline:
            self._line_bytes = 0
        self._line_bytes += len(rest)
        super().data_received(data)
        if self._line_bytes > MESSAGE_MAX_BYTES:
            self._kill()
