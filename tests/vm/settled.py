"""Snapshots of booted VMs, taken once all services are up and restored in a second.

A snapshot holds the disk, memory and console output for one image, payload and run mode. Most
scenarios start with all services up, and booting would take longer than the scenario. A scenario's
VMs are snapshotted in quick succession, so connections between them pause but survive.
"""

import hashlib
import os
import shutil
import subprocess
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

from tests.vm.cache import locked
from tests.vm.image import HERE
from tests.vm.qemu import Hardware

KEPT_MAX = 5
SOURCES = ("qemu.py", "machine.py", "network.py", "power.py", "settled.py")


@dataclass(frozen=True)
class Settled:
    """A frozen machine: its disk (an overlay over the image), memory and serial log."""

    folder: Path

    @property
    def disk(self) -> Path:
        return self.folder / "disk.qcow2"

    @property
    def memory(self) -> Path:
        return self.folder / "memory"

    @property
    def serial(self) -> Path:
        return self.folder / "serial.log"


def settled(
    hardware: Mapping[str, Hardware], cache: Path, make: Callable[[dict[str, Path]], None]
) -> dict[str, Settled]:
    """The frozen machines of this hardware, by name. `make` boots and freezes each into an empty
    folder of its own."""
    folder = cache / f"settled-{_key(hardware)}"
    found = {name: Settled(folder / name) for name in hardware}
    with locked(folder.with_suffix(".lock")):
        if not all(one.memory.exists() for one in found.values()):
            work = folder.with_suffix(".new")
            shutil.rmtree(work, ignore_errors=True)
            places = {name: work / name for name in hardware}
            for place in places.values():
                place.mkdir(parents=True)
            make(places)
            shutil.rmtree(folder, ignore_errors=True)
            work.rename(folder)
        os.utime(folder)
        _forget_old(cache)
    return found


def _key(hardware: Mapping[str, Hardware]) -> str:
    version = subprocess.run(["qemu-system-x86_64", "--version"], capture_output=True, check=True)
    digest = hashlib.sha256(version.stdout)
    for name, one in hardware.items():
        digest.update(f"{name} {one.accel} {one.image.folder}".encode())
        digest.update(one.initrd.read_bytes())
    for name in SOURCES:
        digest.update((HERE / name).read_bytes())
    return digest.hexdigest()[:16]


def _forget_old(cache: Path) -> None:
    """Each takes some hundred megabytes: only the last few are kept."""
    folders = [path for path in cache.glob("settled-*") if path.is_dir() and not path.suffix]
    for folder in sorted(folders, key=lambda path: path.stat().st_mtime)[:-KEPT_MAX]:
        shutil.rmtree(folder, ignore_errors=True)
