"""Mutations that break each guarantee. Its scenario must then fail for that reason.

A mutation edits a copy of this project, from which the scenario's VM is built. The units, services
and checker are otherwise unchanged. If a violation needs a kill within a short window, the edit
also widens that window.
"""

import concurrent.futures
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from corral.core.errors import UsageError
from corral.local.servers.tether import tethered
from tests import seeds
from tests.lint import repository
from tests.vm.image import ROOT
from tests.vm.machine import Say


@dataclass(frozen=True)
class Edit:
    """`old` is in the file once, and `new` takes its place."""

    file: str
    old: str
    new: str

    def applied(self, text: str) -> str:
        """LookupError when the file is not what the fault was made for any more."""
        if text.count(self.old) != 1:
            raise LookupError(f"{self.file} has changed: {self.old!r} is not in it once")
        return text.replace(self.old, self.new)


@dataclass(frozen=True)
class Fault:
    """What breaks a guarantee. `caught_by`: words of the transcript that say so, one at least."""

    doc: str
    edits: tuple[Edit, ...]
    scenario: str
    caught_by: tuple[str, ...]


LATER = "await __import__('asyncio').sleep(1)"
MUCH_LATER = "await __import__('asyncio').sleep(3)"  # where only a few kills could meet it
FAULTS = {
    "G1": Fault(
        "cowboy acknowledges an entry before its ledger has it",
        (
            Edit(
                "python/corral/cowboy/streams/consumer.py",
                "        return claimed, new\n",
                "        if ids := [unpack_id(one.entry) for one in new]:\n"
                '            await self._wire.call("XACK", config.stream, config.group, *ids)\n'
                f"            {LATER}\n"
                "        return claimed, new\n",
            ),
        ),
        "kills",
        ("every message is answered once",),
    ),
    "G2": Fault(
        "cowboy restarts an interrupted turn regardless of its policy",
        (
            Edit(
                "python/corral/cowboy/engine/machine.py",
                'source\'s policy decides."""\n        self.turns.mark_changed(turn)\n',
                'source\'s policy decides."""\n        return self.redispatch_unstarted(turn)\n',
            ),
        ),
        "kills",
        ('"started_again"', '"start_not_recorded"'),
    ),
    "G3": Fault(
        "cowboy adds a reply to the outbox without checking its deduplication key",
        (
            Edit(
                "python/corral/cowboy/lua/settle.lua",
                "local id = redis.call('HGET', KEYS[4], field)",
                "local id = nil",
            ),
            Edit(
                "python/corral/cowboy/engine/session.py",
                "        if packet.effects:\n            crashpoint(crashpoints.OUTBOX)\n",
                f"        if packet.effects:\n            {LATER}\n",
            ),
        ),
        "kills",
        ('"reply_twice"', '"answered_twice"'),
    ),
    "G4": Fault(
        "TAMQ starts with an empty queue",
        (
            Edit(
                "python/corral/tamq/storage/messages.py",
                "def open_writer(path: Path) -> SqliteWriter:\n",
                "def open_writer(path: Path) -> SqliteWriter:\n"
                '    for file in path.parent.glob(f"{path.name}*"):\n'
                "        file.unlink()\n",
            ),
        ),
        "tamq",
        ("killed with all that is in its cgroup",),
    ),
    "G5": Fault(
        "the bridge retries a call with a new message id",
        (
            Edit(
                "python/corral/bridge/worker/sending/submit.py",
                "run.job.message_id, repeats.choose_prompt(",
                '__import__("uuid").uuid4().hex, repeats.choose_prompt(',
            ),
            Edit(
                "python/corral/bridge/worker/sending/submit.py",
                "    crashpoint(crashpoints.CALLED)\n",
                f"    {LATER}\n",
            ),
        ),
        "bridge_kills",
        (" was begun 2 times", " were begun, "),
    ),
    "G6": Fault(
        "an agent's identity reaches all keys of Redis",
        (Edit("modules/lib/acl.nix", '"~${names.agentPattern name}"', '"~*"'),),
        "denials",
        ("`REDISCLI_AUTH=$(cat /var/lib/cowboy/secrets/redis-agent-scout)",),
    ),
    "G7": Fault(
        "a resent reply becomes a second event in the room",
        (
            Edit(
                "python/corral/bridge/ids.py",
                '    return hex_id("corral.bridge.matrix/1", stage.value, str(slot), job_id,'
                " ghost, length=64)\n",
                '    return __import__("uuid").uuid4().hex\n',
            ),
            Edit(
                "python/corral/bridge/worker/posts/send_event.py",
                "    audit.log_event(job.job_id, job.room_id, sent.event_id, txn_id)\n",
                f"    {MUCH_LATER}\n",
            ),
        ),
        "chain_kills",
        ('"mention_told_twice"',),
    ),
    "G8": Fault(
        "the bridge acknowledges a webhook that it has not stored",
        (
            Edit(
                "python/corral/bridge/webhooks/store.py",
                "    source = (hook.name, delivery.delivery_id, delivery.event)\n",
                "    return Receipt(Result.ACCEPTED)\n",
            ),
        ),
        "public",
        ("a webhook that arrives while the bridge is down",),
    ),
}


def verdict(fault: Fault, status: int, transcript: str) -> str | None:
    """None when the fault was caught, for its own reason; else what came instead. Pure."""
    if status == 0:
        return "NOT caught: the scenario holds"
    failed = transcript.rpartition("FAILED: ")[2] if "FAILED: " in transcript else ""
    if not any(words in failed for words in fault.caught_by):
        return f"the scenario failed for another reason: {failed.splitlines()[:1]}"
    return None


def copy(fault: Fault, folder: Path) -> None:
    """The project with the fault in it, as it is now."""
    for path in repository.files():
        target = folder / repository.name(path)
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(path, target)
    for edit in fault.edits:
        file = folder / edit.file
        file.write_text(edit.applied(file.read_text(encoding="utf-8")), encoding="utf-8")


Processes = list["subprocess.Popen[bytes]"]


def prove(guarantee: str, seed: int, logs: Path, begun: Processes) -> str | None:
    """Runs the scenario of a guarantee with its fault; None when it was caught.

    `begun` gets the process, which is ended from outside when the whole is interrupted.
    """
    fault = FAULTS[guarantee]
    with tempfile.TemporaryDirectory(prefix="corral-broken-") as made:
        folder = Path(made)
        copy(fault, folder)
        argv = [sys.executable, "-P", "-m", "tests.vm.cli", "run", fault.scenario]
        log = logs / f"{guarantee}.log"
        paths = os.pathsep.join([str(folder / "python"), str(folder)])
        with log.open("w", encoding="utf-8") as file:
            process = subprocess.Popen(
                tethered([*argv, "--seed", str(seed)]),
                cwd=folder,
                env={**os.environ, "PYTHONPATH": paths},
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=subprocess.STDOUT,
            )
            begun.append(process)
            status = process.wait()
    return verdict(fault, status, log.read_text(encoding="utf-8"))


def main(guarantees: Sequence[str], seed: int, side_by_side: int, say: Say) -> int:
    """0 when each fault was caught; 1 otherwise."""
    if unknown := set(guarantees) - FAULTS.keys():
        names = ", ".join(sorted(unknown))
        raise UsageError(f"no guarantee {names}", hint=f"there are {', '.join(FAULTS)}")
    chosen = list(guarantees) or list(FAULTS)
    logs = ROOT / "reports" / "broken"
    logs.mkdir(parents=True, exist_ok=True)
    say(f"{seeds.VARIABLE}={seed}; transcripts in {logs}")
    begun: Processes = []

    def one(guarantee: str) -> bool:
        began, fault = time.monotonic(), FAULTS[guarantee]
        say(f"{guarantee}: {fault.doc} → {fault.scenario} must fail …")
        missed = prove(guarantee, seed, logs, begun)
        took = f"({time.monotonic() - began:.0f} s)"
        say(f"{guarantee}: {missed or f'caught by {fault.scenario}'} {took}")
        return missed is None

    pool = concurrent.futures.ThreadPoolExecutor(side_by_side)
    try:
        caught = list(pool.map(one, chosen))
    finally:
        pool.shutdown(wait=False, cancel_futures=True)
        for process in begun:
            process.terminate()  # of an interrupted run; else they are over
        pool.shutdown()
    say(f"{sum(caught)} of {len(caught)} faults caught")
    return 0 if all(caught) else 1
