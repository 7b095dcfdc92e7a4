"""The backend that runs a machine: a QEMU process (qemu.py) or a container (container.py).

`Machine` powers it on and off and uses its console in the same way for both.
"""

import subprocess
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Iterable
from pathlib import Path

from tests.vm.shell import Console, MachineError


class Power(ABC):
    """A machine that runs until `process` ends. `errors` is the file of its standard error."""

    process: subprocess.Popen[bytes]
    console: Console

    def __init__(self, errors: Path) -> None:
        self.began_s = time.monotonic()
        self._errors = errors
        self._closing = threading.Lock()

    @property
    def running(self) -> bool:
        return self.process.poll() is None

    def age_s(self) -> float:
        return time.monotonic() - self.began_s

    def errors(self) -> str:
        """The end of what it said on its standard error."""
        return self._errors.read_text(encoding="utf-8", errors="replace")[-500:].strip()

    @abstractmethod
    def cable(self, *, up: bool) -> None:
        """That to the other machines, if there are any."""

    @abstractmethod
    def pull_the_plug(self) -> None:
        """The machine is gone at once."""

    def wait(self, timeout_s: float) -> None:
        """Waits for the machine's end. MachineError, and the machine is ended, when it is late."""
        try:
            self.process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            raise MachineError(f"the machine did not end within {timeout_s:g} s") from None
        finally:
            self.close()

    def close(self) -> None:
        """Ends what is left of it. Can be called again, and by another thread."""
        with self._closing:
            self._close()

    @abstractmethod
    def _close(self) -> None: ...

    def _keep_serial(self, lines: Iterable[bytes], log: Path) -> None:
        """Writes down what its serial console says, each line with the machine's age."""
        with log.open("ab") as file:
            for line in lines:
                file.write(b"%9.3f " % self.age_s() + line)
                file.flush()
