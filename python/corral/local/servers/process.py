"""Start, kill and stop a server process that has a private directory."""

import os
import signal
import subprocess
from collections.abc import Mapping
from pathlib import Path
from typing import ClassVar, Self

from corral.core.errors import UnavailableError


class ServerProcess:
    """Base class of servers. A subclass's `start` calls `_spawn` and waits for readiness.

    Data survive `kill` and `stop`; `start` continues with them.
    """

    what: ClassVar[str] = "server"
    end_signal: ClassVar[signal.Signals] = signal.SIGTERM
    stop_timeout_s: ClassVar[float] = 20.0

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Start the server with its existing data, and wait until it responds."""
        raise NotImplementedError

    def _spawn(self, argv: list[str], log_file: Path, env: Mapping[str, str] | None = None) -> None:
        """Start the process. `argv` is tethered, so it dies with the calling thread."""
        with log_file.open("ab") as log:
            self._process = subprocess.Popen(
                argv,
                cwd=self.directory,
                env=env,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def _must_run(self, hint: str) -> None:
        """Raise UnavailableError if the server exited during startup."""
        if not self.running:
            raise UnavailableError(
                f"the {self.what} in {self.directory} exited during start-up", hint=hint
            )

    @property
    def pid(self) -> int:
        """The process id of the running server; UnavailableError when it is not running."""
        if self._process is None or self._process.poll() is not None:
            raise UnavailableError(f"the {self.what} in {self.directory} is not running")
        return self._process.pid

    @property
    def running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def stop(self, timeout_s: float | None = None) -> None:
        """Stop the server gracefully, or kill it after the timeout."""
        if self._process is None:
            return
        if self.running:
            self._process.send_signal(signal.SIGCONT)  # in case it is paused
            self._process.send_signal(self.end_signal)
        try:
            self._process.wait(self.stop_timeout_s if timeout_s is None else timeout_s)
        except subprocess.TimeoutExpired:
            self.kill()
        self._process = None

    def kill(self) -> None:
        """SIGKILL the server and wait until it has exited."""
        os.kill(self.pid, signal.SIGKILL)
        if self._process is not None:
            self._process.wait()

    def pause(self) -> None:
        os.kill(self.pid, signal.SIGSTOP)

    def resume(self) -> None:
        os.kill(self.pid, signal.SIGCONT)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
