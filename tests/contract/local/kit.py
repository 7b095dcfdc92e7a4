"""Run `corral up` and the commands around it as a user does: as processes, in one folder."""

import asyncio
import json
import os
import pty
import re
import shlex
import signal
import socket
import subprocess
import sys
import weakref
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from urllib.parse import quote

from corral.bridge.matrix.messages import PARTIAL
from corral.local.saying.conversation import label
from corral.local.saying.room import ROOM_ALIAS
from corral.local.servers.matrix_client import Person, replies_to, shown
from corral.local.servers.ports import BLOCKS, LOOPBACK
from corral.local.servers.wait import until, until_async
from corral.local.stack.bridge import PERSON
from corral.local.stack.topology import base_environment
from tests.harness.console import Console

WAIT_S = 180.0


@dataclass
class Terminal:
    process: asyncio.subprocess.Process
    descriptor: int
    shown: bytes = b""

    def type(self, line):
        os.write(self.descriptor, f"{line}\n".encode())

    async def shows(self, text):
        """Wait for the text, and return everything that was shown."""

        async def is_shown():
            has_ended = self.process.returncode is not None
            with suppress(BlockingIOError):
                self.shown += os.read(self.descriptor, 65_536)
            assert text.encode() in self.shown or not has_ended, self.shown.decode()
            return text.encode() in self.shown

        await until_async(is_shown, WAIT_S, repr(text))
        return self.shown.decode()


class Command(subprocess.Popen):
    def __exit__(self, kind, error, traceback):
        """After a failure, `Popen` would wait forever for a program that nobody stops."""
        if error is not None:
            self.terminate()
        return super().__exit__(kind, error, traceback)


@dataclass
class Shell:
    folder: Path
    env: dict[str, str] = field(default_factory=base_environment)
    # Earlier releases run here too, and only know this name of `corral.main`.
    program: tuple[str, ...] = (sys.executable, "-P", "-m", "corral.overview.main")

    def __post_init__(self):
        self.env = {"XDG_STATE_HOME": str(self.folder / ".state"), **self.env}

    def deployment(self, *options):
        """Return the directory that `corral up` uses with these options."""
        return Path(self.run("up", *options, "--print-dir").stdout.removesuffix("\n"))

    def glob(self, pattern):
        """Find files of the deployments, in the current place or in that of earlier releases."""
        parents = (Path(self.env["XDG_STATE_HOME"]), self.folder / ".corral")
        return [file for parent in parents for file in parent.rglob(pattern)]

    def reserve_ports(self):
        """Keep other tests from taking a stopped deployment's ports, as long as this shell exists.

        `corral up` reserves them only during its first start.
        """
        for path in self.folder.rglob("facts.json"):
            with suppress(OSError, ValueError, KeyError):
                port = json.loads(path.read_text())["bridge_port"]
                holder = socket.socket()
                weakref.finalize(self, holder.close)
                holder.bind((LOOPBACK, port - (port - BLOCKS.start) % BLOCKS.step))

    def start(self, *words, stdout=subprocess.PIPE, stderr=subprocess.PIPE, stdin=None):
        if "up" in words:
            self.reserve_ports()
        return Command(
            [*self.program, *words], cwd=self.folder, env=self.env,
            stdin=stdin or subprocess.DEVNULL, stdout=stdout, stderr=stderr, text=True,
        )  # fmt: skip

    def run(self, *words, status=0, typed=""):
        with self.start(*words, stdin=subprocess.PIPE) as process:
            try:
                out, err = process.communicate(typed, timeout=WAIT_S)
            finally:
                process.kill()
        assert process.returncode == status, out + err + self._read_trace(out + err)
        return subprocess.CompletedProcess(words, status, out, err)

    def _read_trace(self, output):
        """A notice hides its cause, so run the `corral trace` that is printed with it."""
        command = re.search(r"^details: \S+ (trace .*)", output, re.MULTILINE)
        if not command:
            return ""
        with self.start(*shlex.split(command[1])) as trace:
            return "".join(trace.communicate(timeout=WAIT_S))

    def say(self, *words):
        """Return the text of the last line, whether it came as a reply or as an edit."""
        return self.run("say", *words).stdout.splitlines()[-1].partition(": ")[2]

    @property
    def printed(self):
        return (self.folder / "up.log").read_text()

    @contextmanager
    def up(self, *words):
        with (
            (self.folder / "up.log").open("w") as log,
            self.start("up", *words, stdout=log, stderr=log) as process,
        ):

            def ready():
                assert process.poll() is None, self.printed
                return "Ctrl-C ends it" in self.printed

            try:
                until(ready, WAIT_S, "corral up")
                self.reserve_ports()
                yield process
            finally:
                process.terminate()

    @asynccontextmanager
    async def terminal(self, *words):
        outer, inner = pty.openpty()
        os.set_blocking(outer, False)
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), inner)
        process = await asyncio.create_subprocess_exec(
            *self.program, *words, cwd=self.folder, env=self.env, start_new_session=True, **streams
        )
        terminal = Terminal(process, outer)
        try:
            yield terminal
        finally:
            with suppress(ProcessLookupError):
                process.terminate()
            await process.wait()
            self.reserve_ports()
            os.close(inner)
            os.close(outer)

    @contextmanager
    def console(self, *words):
        with self.start("console", *words) as process:
            try:
                yield Console(process.stdout.readline(), process.pid)
            finally:
                process.terminate()
                assert (process.communicate(timeout=WAIT_S)[1], process.returncode) == ("", 0)

    def kill(self, *names):
        for name in names:
            (file,) = self.glob(f"pids/{name}")
            os.kill(int(file.read_text()), signal.SIGKILL)

    @asynccontextmanager
    async def room(self):
        """Log in to the room of `up --bridge`; yields the person and the room's id."""
        facts = json.loads(self.glob("facts.json")[0].read_text())
        async with Person(f"http://127.0.0.1:{facts['synapse_port']}", PERSON) as person:
            await person.login(facts["password"])
            yield (
                person,
                (await person.call("GET", f"/directory/room/{quote(ROOM_ALIAS)}"))["room_id"],
            )


async def visible_replies(person, room_id):
    """Map each message that was replied to to its replies, as a client shows them after edits."""
    events = await person.history(room_id)
    texts, replies = {}, {}
    for event in events:
        relation = event["content"].get("m.relates_to", {})
        texts[(relation if relation.get("rel_type") == "m.replace" else event)["event_id"]] = shown(
            event
        )
    for event in events:
        if replies_to(event) and label(event) == "reply" and PARTIAL not in event["content"]:
            replies.setdefault(texts[replies_to(event)], []).append(texts[event["event_id"]])
    return replies
