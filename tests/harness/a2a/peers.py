"""Start A2A agents as processes: the official SDK's and the scriptable one.

The entry script creates the SDK's environments (1.x and 0.3) on demand.
"""

import contextlib
import functools
import importlib.metadata
import os
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from corral.local.servers.tether import tethered
from corral.local.servers.wait import until
from corral.local.stack.topology import base_environment
from corral.local.testing import a2a_tasks
from tests.harness import npm

ROOT = Path(__file__).resolve().parents[3]
RELEASES = ("1", "0.3")
START_TIMEOUT_S = 60


@dataclass(frozen=True)
class Peer:
    """A running agent. `url` is for the bridge's configuration; SDK agents leave `log` empty."""

    process: subprocess.Popen[bytes]
    place: Path
    log: Path

    @property
    def url(self) -> str:
        return f"unix:{self.place}:/"

    @property
    def effects(self) -> list[dict[str, Any]]:
        """The scriptable agent's log of requests and actions."""
        return a2a_tasks.read_log(self.log)

    def starts(self, message_id: str) -> int:
        """Count how often the message started work."""
        return a2a_tasks.starts(self.log).get(message_id, 0)


@functools.cache
def sdk_python(release: str) -> Path:
    """The interpreter of the environment `a2a-RELEASE`, which is created if necessary."""
    installed = importlib.metadata.distributions(name="a2a-sdk")  # by the extra `test`
    if any(sdk.version.startswith(f"{release}.") for sdk in installed):
        return Path(sys.executable)
    subprocess.run([ROOT / "corral", "setup", "--env", f"a2a-{release}"], check=True)
    venv = os.environ.get("CORRAL_VENV") or str(ROOT / ".venv")
    return Path(f"{venv}-a2a-{release}") / "bin" / "python"


def sdk_words(release: str, place: Path, *options: str) -> list[str]:
    """The command line of an agent of the SDK (see `sdk_agent`)."""
    program = str(Path(__file__).with_name("sdk_agent.py"))
    return [str(sdk_python(release)), "-P", program, str(place), *options]


def sdk_agent(release: str, *, compat: bool = False):
    """An agent of the SDK; `compat` lets 1.x speak 0.3 as well."""
    program = Path(__file__).with_name("sdk_agent.py")
    return _agent(sdk_python(release), "-P", program, *(["--compat"] if compat else []))


def js_agent(version):
    """An agent of the JavaScript SDK."""
    prefix = npm.prefix("a2a-js", f"@a2a-js/sdk@{version}", "express@5.1.0")
    return _agent(shutil.which("node"), Path(__file__).with_name("sdk_agent.mjs"), prefix)


def fasta2a_agent():
    return _agent(sdk_python("fasta2a"), "-P", Path(__file__).with_name("fasta2a_agent.py"))


@contextlib.contextmanager
def _agent(*words):
    with _folder() as folder:
        place = folder / "agent"
        with _running([*map(str, words), str(place)], place, folder) as process:
            yield Peer(process, place, folder / "none")


@contextlib.contextmanager
def scripted_agent(*options: str, folder: Path | None = None) -> Iterator[Peer]:
    """Run `corral.local.testing.a2a_agent`. With `folder`, its log is kept for the next start."""
    with _folder() if folder is None else contextlib.nullcontext(folder) as here:
        place, log = here / "agent", here / "effects"
        place.unlink(missing_ok=True)
        words = [sys.executable, "-P", "-m", "corral.local.testing.a2a_agent", str(log)]
        words += ["--socket", str(place), *options]
        with _running(words, place, here) as process:
            yield Peer(process, place, log)


@contextlib.contextmanager
def _folder() -> Iterator[Path]:
    """A temporary folder whose path is short enough for a socket."""
    with tempfile.TemporaryDirectory(prefix="corral-a2a-") as name:
        yield Path(name)


@contextlib.contextmanager
def _running(words: Sequence[str], place: Path, folder: Path) -> Iterator[subprocess.Popen[bytes]]:
    log = folder / "out"
    with log.open("ab") as out:
        process = subprocess.Popen(
            tethered(list(words)), env=base_environment(), stdout=out, stderr=out
        )
    try:
        until(
            lambda: accepts(place) or process.poll() is not None,
            START_TIMEOUT_S,
            "the agent to listen",
        )
        if process.poll() is not None:
            raise RuntimeError(log.read_text())
        yield process
    finally:
        process.kill()
        process.wait()


def accepts(place: Path) -> bool:
    """Whether the socket accepts connections."""
    with socket.socket(socket.AF_UNIX) as channel:
        try:
            channel.connect(str(place))
        except OSError:
            return False
    return True
