"""Restore a backup while the services are stopped."""

import subprocess
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from corral import __version__
from corral.backup import disk, manifest, postgres
from corral.backup.create import DUMP
from corral.backup.manifest import File, Manifest
from corral.backup.paths import BRIDGE, REDIS, Host, Place
from corral.core.errors import ConfigError, StorageError, UnavailableError, UsageError

SYSTEMCTL_TIMEOUT_S: Final = 60
ENDED: Final = {"inactive", "failed"}
BESIDE: Final = ("-wal", "-shm", "-journal")
Tell = Callable[[str], None]


def verified(source: Path, tell: Tell) -> Manifest:
    """Check every file and return the manifest. Raises `StorageError`."""
    found = manifest.read(source)
    manifest.verify(source, found)
    size = sum(file.bytes for file in found.files.values())
    tell(f"{len(found.files)} files, {size:,} bytes: checksums match the backup of {found.ended}")
    tell(f"created on {found.host} by corral {found.corral} (this is {__version__})")
    return found


def restore(host: Host, source: Path, tell: Tell, *, replace: bool = False) -> list[str]:
    """Restore everything and return the commands to run next. A refusal changes nothing."""
    found = verified(source, tell)
    restoring = Restoring(host, source, tell, found, replace)
    restoring.refuse()
    restoring.bridge()
    for name in found.folders:
        restoring.place(host.places()[name])
    return following(host)


def following(host: Host) -> list[str]:
    """The commands to run after a restore, in order."""
    commands = [f"systemctl restart {' '.join(host.makers())}"] if host.makers() else []
    commands.append(f"systemctl start {' '.join(host.services())}")
    return [*commands, "corral doctor"]


@dataclass(frozen=True)
class Restoring:
    """A restore in progress."""

    host: Host
    source: Path
    tell: Tell
    found: Manifest
    replace: bool

    def refuse(self) -> None:
        """Raise if any precondition fails."""
        places = self.host.places()
        unknown = sorted(self.found.folders.keys() - places.keys())
        if unknown or (self._has_ledger and not postgres.is_local(self.host.ledger)):
            raise ConfigError(
                f"the backup has {', '.join(unknown or [BRIDGE])}, which this host lacks",
                hint="switch to the configuration of the backed-up host first",
            )
        for owner in [one for several in self.found.folders.values() for one in several]:
            disk.ids_of(owner)
        for file in self.found.files.values():
            disk.ids_of(file)
        if running := working(self.host.services()):
            names = " ".join(running)
            raise UsageError(f"{names}: still running", hint=f"systemctl stop {names}")
        there = [place.folder for name in self.found.folders if _is_there(place := places[name])]
        if there and not self.replace:
            raise StorageError(
                f"state already exists in {', '.join(map(str, there))}",
                hint="use --replace to overwrite it; it will be lost",
            )

    @property
    def _has_ledger(self) -> bool:
        return f"{BRIDGE}/{DUMP}" in self.found.files

    def bridge(self) -> None:
        if self._has_ledger:
            dump = self.source / BRIDGE / DUMP
            postgres.restore(self.host.ledger, self.host.bridge_user, dump, replace=self.replace)
            self.tell(f"{BRIDGE}: ledger restored")

    def place(self, place: Place) -> None:
        for path, owner in zip(place.folders, self.found.folders[place.name], strict=True):
            disk.made(path, owner)
        with disk.opened(place.folder) as folder:
            if place.database:
                # SQLite would apply a leftover journal to the restored database.
                for suffix in BESIDE:
                    disk.unlink(f"{place.database}{suffix}", folder)
            if place.name == REDIS:
                for name in disk.listed(place.folder):
                    disk.unlink(name, folder)
            for name, file in self._files(place.name):
                disk.put(self.source / place.name / name, name, folder, file)
        self.tell(f"{place.name}: {place.folder}")

    def _files(self, name: str) -> list[tuple[str, File]]:
        """The files of one part, with Redis' manifest last."""
        found = [
            (path.removeprefix(f"{name}/"), file)
            for path, file in self.found.files.items()
            if path.startswith(f"{name}/")
        ]
        return sorted(found, key=lambda one: one[0].endswith(".manifest"))


def working(units: Sequence[str]) -> list[str]:
    """The units that are running or restarting. Raises `UnavailableError` without systemd."""
    if not units:
        return []
    argv = ["systemctl", "show", "--property=ActiveState", "--value", *units]
    try:
        done = subprocess.run(
            argv, capture_output=True, text=True, timeout=SYSTEMCTL_TIMEOUT_S, check=True
        )
    except (OSError, subprocess.SubprocessError) as error:
        raise UnavailableError(f"systemctl show failed: {type(error).__name__}") from None
    states = done.stdout.split()
    if len(states) != len(units):
        raise UnavailableError("systemctl show did not report the state of every unit")
    return [unit for unit, state in zip(units, states, strict=True) if state not in ENDED]


def _is_there(place: Place) -> bool:
    """Whether a restore would overwrite data. Generated secrets do not count."""
    if place.name == REDIS:
        return bool(disk.listed(place.folder))
    return bool(place.database) and (place.folder / place.database).exists()
