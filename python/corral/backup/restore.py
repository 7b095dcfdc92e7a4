"""Restore a backup while the services are stopped."""

import os
import subprocess
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from corral import __version__
from corral.backup import disk, homes, manifest, postgres, synapse
from corral.backup.create import DUMP
from corral.backup.manifest import File, Manifest
from corral.backup.paths import BRIDGE, DEPLOYMENT, REDIS, Host, Place
from corral.backup.synapse import Synapse
from corral.core.errors import ConfigError, StorageError, UnavailableError, UsageError

SYSTEMCTL_TIMEOUT_S: Final = 60
ENDED: Final = {"inactive", "failed"}
JOURNAL_SUFFIXES: Final = ("-wal", "-shm", "-journal")
Tell = Callable[[str], None]


def verify_backup(source: Path, tell: Tell) -> Manifest:
    """Check every file and return the manifest. Raises `StorageError`."""
    contents = manifest.read(source)
    manifest.verify(source, contents)
    size = sum(file.bytes for file in contents.files.values())
    total = f"{len(contents.files)} files, {size:,} bytes"
    tell(f"{total}: checksums match the backup of {contents.ended}")
    tell(f"created on {contents.host} by corral {contents.corral} (this is {__version__})")
    for line in contents.describe_missing():
        tell(line)
    return contents


def restore(
    host: Host, source: Path, tell: Tell, *, replace: bool = False, keep_synapse: bool = False
) -> list[str]:
    """Restore everything and return the commands to run next. A refusal changes nothing."""
    contents = verify_backup(source, tell)
    if any(name.startswith(f"{DEPLOYMENT}/") for name in contents.files):
        raise ConfigError(
            f"{source} is the backup of a `corral up`", hint="name a folder with --dir"
        )
    server = None if keep_synapse else _match_synapse(host, contents)
    restoring = RestoreRun(host, source, tell, contents, replace, server)
    restoring.check_preconditions()
    restoring.restore_bridge()
    for name in contents.folders:
        restoring.restore_place(host.places()[name])
    restoring.restore_homes()
    if server:
        server.restore(source / synapse.PART, replace=replace)
        tell(f"{synapse.PART}: database, signing key and uploads restored")
    return next_commands(host, server)


def next_commands(host: Host, server: Synapse | None = None) -> list[str]:
    """The commands to run after a restore, in order."""
    commands = []
    if secret_units := host.secret_units():
        commands.append(f"systemctl restart {' '.join(secret_units)}")
    commands.append(f"systemctl start {' '.join(_list_units(host, server))}")
    return [*commands, "corral doctor"]


def _list_units(host: Host, server: Synapse | None) -> list[str]:
    if server:
        return [server.unit, *host.services()]
    return host.services()


def _match_synapse(host: Host, contents: Manifest) -> Synapse | None:
    """This host's Synapse, if the backup has one. Raises `ConfigError` if they do not fit."""
    prefix = f"{synapse.PART}/"
    server = host.synapse
    stored = {name.removeprefix(prefix) for name in contents.files if name.startswith(prefix)}
    if stored and (server is None or stored != set(server.file_names)):
        raise ConfigError(
            "the backup has a Synapse that this host lacks, or runs on another kind of database",
            hint="switch to the configuration of the backed-up host first, or use --keep-synapse",
        )
    return server if stored else None


@dataclass(frozen=True)
class RestoreRun:
    """A restore in progress."""

    host: Host
    source: Path
    tell: Tell
    found: Manifest
    replace: bool
    server: Synapse | None = None

    def check_preconditions(self) -> None:
        """Raise if any precondition fails."""
        places = self.host.places()
        unknown = sorted(self.found.folders.keys() - places.keys())
        stored = {name for name in self.found.files if name.startswith(f"{homes.PART}/")}
        unknown += sorted(stored - self._homes.keys())
        if unknown or (self._has_ledger and not postgres.is_local(self.host.ledger)):
            raise ConfigError(
                f"the backup has {', '.join(unknown or [BRIDGE])}, which this host lacks",
                hint="switch to the configuration of the backed-up host first",
            )
        # `ids_of` raises if this host lacks a user or a group.
        for owners in self.found.folders.values():
            for owner in owners:
                disk.ids_of(owner)
        for file in self.found.files.values():
            disk.ids_of(file)
        if running := running_units(_list_units(self.host, self.server)):
            names = " ".join(running)
            raise UsageError(f"{names}: still running", hint=f"systemctl stop {names}")
        occupied = [places[name].folder for name in self.found.folders if _has_state(places[name])]
        occupied += [home.folder for home in self._homes.values() if home.list_state()]
        if self.server and self.server.has_state():
            occupied.append(self.server.signing_key.parent)
        if occupied and not self.replace:
            raise StorageError(
                f"state already exists in {', '.join(map(str, occupied))}",
                hint="use --replace to overwrite it; it will be lost",
            )

    @property
    def _has_ledger(self) -> bool:
        return f"{BRIDGE}/{DUMP}" in self.found.files

    @property
    def _homes(self) -> dict[str, homes.Home]:
        """This host's homes that the backup has, by their archive's name."""
        named = {f"{homes.PART}/{home.file_name}": home for home in self.host.homes}
        return {name: home for name, home in named.items() if name in self.found.files}

    def restore_homes(self) -> None:
        for name, home in self._homes.items():
            home.restore(self.source / name, self.tell)
            os.sync()

    def restore_bridge(self) -> None:
        if self._has_ledger:
            dump = self.source / BRIDGE / DUMP
            postgres.restore(
                self.host.ledger,
                self.host.bridge_user,
                dump,
                replace=self.replace,
                extra_sql=synapse.OUTDATE_DEVICES if self.server else b"",
            )
            self.tell(f"{BRIDGE}: ledger restored")

    def restore_place(self, place: Place) -> None:
        for path, owner in zip(place.folders, self.found.folders[place.name], strict=True):
            disk.make_folder(path, owner)
        with disk.open_folder(place.folder) as folder:
            if place.database:
                # SQLite would apply a leftover journal to the restored database.
                for suffix in JOURNAL_SUFFIXES:
                    disk.unlink(f"{place.database}{suffix}", folder)
            if place.name == REDIS:
                for name in disk.list_names(place.folder):
                    disk.unlink(name, folder)
            for name, file in self._list_files(place.name):
                disk.restore_file(self.source / place.name / name, name, folder, file)
        self.tell(f"{place.name}: {place.folder}")

    def _list_files(self, name: str) -> list[tuple[str, File]]:
        """The files of one part, with Redis' manifest last."""
        files = [
            (path.removeprefix(f"{name}/"), file)
            for path, file in self.found.files.items()
            if path.startswith(f"{name}/")
        ]
        return sorted(files, key=lambda pair: pair[0].endswith(".manifest"))


def running_units(units: Sequence[str]) -> list[str]:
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


def _has_state(place: Place) -> bool:
    """Whether a restore would overwrite data. Generated secrets do not count."""
    if place.name == REDIS:
        return bool(disk.list_names(place.folder))
    return bool(place.database) and (place.folder / place.database).exists()
