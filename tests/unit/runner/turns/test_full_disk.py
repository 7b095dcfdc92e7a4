"""Work that fills the disk is stopped, and no other. `tests/agents` has real disks."""

import asyncio
import os
import subprocess
import sys
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from corral.local.servers.wait import until_true
from corral.runner.disk import space, watch, writers
from corral.runner.disk.space import MIB
from corral.runner.protocol.messages import Finished, Late
from corral.runner.supervision import processes
from tests.suites import sample_cases
from tests.unit.runner.runner_host import WAIT_S, shell
from tests.unit.runner.turns.test_background_work import CLAUDE, SLEEP
from tests.unit.runner.turns.test_stops import is_alive, start_work

# These end by themselves, because the real disk is much larger.
LOG = 'for n in $(seq 200); do head -c 1M /dev/zero; sleep 0.01; done >"$HOME/disk/log"'
FILES = 'for n in $(seq 200); do head -c 1M /dev/zero >"$HOME/disk/$n"; sleep 0.01; done'
EMPTY_FILES = 'for n in $(seq 5000); do touch "$HOME/disk/$n"; done'
SIZES = {"f_frsize": 1, "f_blocks": 400 * MIB, "f_files": 100_000}


@pytest.fixture(autouse=True)
def disk(tmp_path, monkeypatch):
    """A folder that counts as a disk of 400 MiB, of which 16 MiB and 1,000 inodes are free."""
    folder = tmp_path / "disk"
    folder.mkdir()

    def measure(_):
        sizes = [file.stat().st_size for file in folder.iterdir()]
        return SimpleNamespace(f_bavail=16 * MIB - sum(sizes), f_favail=1000 - len(sizes), **SIZES)

    monkeypatch.setattr(space, "os", SimpleNamespace(**vars(os) | {"statvfs": measure}))
    return folder


@pytest.mark.parametrize(
    "command",
    sample_cases([LOG, FILES, EMPTY_FILES], every=3),
    ids=["log", "files", "empty files"],
)
async def test_only_the_request_that_fills_the_disk_is_stopped(runner, disk, command):
    await runner.start(command=CLAUDE, auto_continue=True)
    await start_work(runner, 'sh echo $$ >"$HOME/started"\npause\nspared')
    result = await runner.run(f"sh {command}", session="bob")
    assert (result.outcome, result.detail) == ("limit_exceeded", watch.REASON)
    assert not result.failure.safe_stop_ms
    assert list(disk.iterdir())
    assert [fault.code for fault in runner.list_disk_faults()] == ["disk_filler_stopped"]
    runner.resume_agent()
    assert (await runner.wait_for(Finished)).result.reply == b"spared"


async def test_a_program_that_fills_the_disk_is_stopped(runner):
    await runner.start(kind="exec", command=list(shell(LOG)))
    result = await runner.run("")
    assert (result.outcome, result.detail) == ("limit_exceeded", watch.REASON)


async def test_a_conversations_other_commands_are_spared(runner):
    await runner.start(late_output=True)
    server = await runner.say(SLEEP)
    writer = await runner.say(f"sh (read _ <$CONTINUE; {LOG}) >/dev/null 2>&1 & echo $!")
    runner.resume_agent()
    notice = (await runner.wait_for(Late)).result
    assert (notice.outcome, notice.detail) == ("background_stopped", watch.REASON)
    await until_true(lambda: not is_alive(writer), WAIT_S, "the writer's end")
    assert (await runner.run(f"sh {FILES}")).outcome == "limit_exceeded"
    assert is_alive(server)


async def test_no_work_is_blamed_for_another_programs_writes(runner, disk, clock, monkeypatch):
    verdicts = []
    find_fillers = watch.find_fillers

    async def record_verdict(*arguments):
        verdicts.append(await find_fillers(*arguments))
        return verdicts[-1]

    clock.skip_waits(writers)  # its polling has a deadline
    monkeypatch.setattr(watch, "find_fillers", record_verdict)
    await runner.start()
    await start_work(runner, 'sh echo $$ >"$HOME/started"\npause\nspared')
    (disk / "foreign").write_bytes(bytes(8 * MIB))
    await until_true(lambda: verdicts, WAIT_S, "a verdict")
    runner.resume_agent()
    assert (await runner.wait_for(Finished)).result.reply == b"spared"
    assert not runner.list_disk_faults()


def test_the_ballast_leaves_the_stores_their_room(disk):
    measured = space.Disk(disk)
    for free_mib, ballast_mib in ((100, 32), (30, 10), (20, 0)):
        measured.fit_ballast(space.Space(free_mib * MIB, 0, 0))
        assert measured.measure().free_bytes == (16 + ballast_mib) * MIB


class Writer:
    """A real process that adds to a file on request, and otherwise sleeps."""

    def __init__(self, process):
        self.process = process
        self.reasons = []

    async def write(self, size_mib):
        self.process.stdin.write(f"{size_mib * MIB}\n".encode())
        await self.process.stdout.readline()

    def list_processes(self):
        return [processes.read(self.process.pid)]

    def stop(self, reason):
        self.reasons.append(reason)


@pytest.fixture
async def watched(disk, clock, blockbuster):
    """A writer, and a function that makes the watch take one reading."""
    blockbuster.deactivate()
    clock.stop()
    clock.skip_waits(writers)
    clock.skip_waits(watch)
    script = 'exec 3>log; while read size; do head -c "$size" /dev/zero >&3; echo; done'
    process = await asyncio.create_subprocess_exec(
        "sh", "-c", script, cwd=disk, stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    writer = Writer(process)
    await writer.write(0)
    measured = space.Disk(disk)
    yield writer, partial(watch.DiskWatch(disk, list)._check, measured, [writer])
    measured.release_ballast()
    await process.communicate(b"")


@pytest.mark.parametrize(("size_mib", "reasons"), [(20, []), (400, [watch.REASON])])
async def test_a_writer_is_stopped_only_if_the_disk_is_low(watched, monkeypatch, size_mib, reasons):
    writer, check = watched
    monkeypatch.setitem(SIZES, "f_blocks", size_mib * MIB)
    await check()
    await writer.write(5)
    await check()
    assert writer.reasons == reasons


async def test_work_that_wrote_earlier_is_not_blamed_for_another_programs_writes(watched, disk):
    writer, check = watched
    await check()
    await writer.write(3)
    await check()
    (disk / "foreign").write_bytes(bytes(4 * MIB))
    await check()
    assert not writer.reasons


async def test_writes_that_took_no_space_are_forgotten(watched, disk, clock):
    writer, check = watched
    (disk / "log").unlink()  # so this disk does not count it
    await check()
    await writer.write(3)
    clock.advance(1)
    await check()
    (disk / "foreign").write_bytes(bytes(6 * MIB))
    await check()
    assert not writer.reasons


async def test_work_that_rests_between_its_writes_is_stopped(watched):
    writer, check = watched
    for _ in range(5):
        await check()
        assert not writer.reasons
        await writer.write(1)
    await check()
    assert writer.reasons == [watch.REASON]


MEASURE_A_WRITE = """
from pathlib import Path
from corral.runner.disk.space import MIB, Disk
disk = Disk(Path("disk"))
before = disk.measure()
Path("disk/file").write_bytes(bytes(20 * MIB))
print((before.free_bytes - disk.measure().free_bytes) // MIB)
"""


@pytest.mark.suite("full")
@pytest.mark.parametrize("layout", ["", "--mixed"])
def test_on_btrfs_a_write_counts_before_it_is_flushed(tmp_path, layout):
    if os.geteuid() != 0 or not Path("/sbin/mkfs.btrfs").exists():
        pytest.skip("needs root and btrfs-progs")
    script = f"truncate -s 200m image; /sbin/mkfs.btrfs -q {layout} image >&2; "
    script += 'mount -n -o loop image disk || exit 77; exec "$@"'
    command = ["unshare", "-m", "sh", "-ec", script, "sh", sys.executable, "-c", MEASURE_A_WRITE]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    if ended.returncode == 77:
        pytest.skip("cannot mount btrfs")
    assert ended.returncode == 0, ended.stderr
    assert 20 <= int(ended.stdout) < 25
