"""Create a backup of every service that stores messages."""

import asyncio
import contextlib
import functools
import io
import os
import socket
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import BinaryIO, Final

from corral import __version__, programs
from corral.backup import disk, homes, manifest, postgres, redis_aof, synapse
from corral.backup.manifest import File, Manifest, Missing, Owner, Taken
from corral.backup.paths import (
    BRIDGE,
    COWBOY,
    DEPLOYMENT,
    GATEWAY,
    REDIS,
    TAMQ,
    Host,
    Place,
)
from corral.backup.redis_aof import Snapshot
from corral.core.errors import StorageError, UnavailableError, UsageError

DUMP: Final = "ledger.dump"
BACKUPS: Final = "backups"  # where programs put their copies, in the service's own folder
SNAPSHOT_ATTEMPTS_MAX: Final = 5
COMMAND_TIMEOUT_S: Final = 3_600.0
Tell = Callable[[str], None]
Writer = Callable[[BinaryIO], None]


def create_backup(
    host: Host,
    target: Path,
    tell: Tell,
    others: Mapping[str, Writer] | None = None,
    missing: Sequence[Missing] = (),
) -> Manifest:
    """Create the backup. Raises `UsageError` if the folder is not empty.

    `others` write the further files of a `corral up`, by name. They add to `missing` what they
    cannot read.
    """
    places = host.places()
    if not places and not host.has_bridge:
        raise UnavailableError(
            "no Corral service is configured in /etc",
            hint="run this on a host with the NixOS modules, or pass the --dir of a `corral up`",
        )
    _prepare_empty_folder(target)
    run = BackupRun(host, target, tell, places)
    run.dump_bridge()
    one_moment = run.copy_consistent_stores()
    if host.agents and not host.has_redis:
        tell("skipped Redis, which is external: back it up separately")
        one_moment = False
    run.copy_remaining_files()
    run.store_outputs(DEPLOYMENT, others or {})
    unread = run.copy_homes()
    run.copy_synapse()
    contents = Manifest(
        corral=__version__,
        host=socket.gethostname(),
        began=run.began,
        ended=manifest.now(),
        one_moment=one_moment,
        taken=run.taken,
        folders=run.folders,
        files=run.kept,
        missing=[*missing, *unread],
    )
    manifest.write(target, contents)
    for line in contents.describe_missing():
        tell(line)
    return contents


def _prepare_empty_folder(target: Path) -> None:
    try:
        target.mkdir(mode=0o700, parents=True, exist_ok=True)
        if any(target.iterdir()):
            raise UsageError(f"{target} is not empty", hint="choose a new or empty folder")
        target.chmod(0o700)
    except OSError as error:
        raise StorageError(f"{target}: {error.strerror}") from error


@dataclass
class BackupRun:
    """A backup in progress."""

    host: Host
    target: Path
    tell: Tell
    places: Mapping[str, Place]
    began: str = field(default_factory=manifest.now)
    taken: list[Taken] = field(default_factory=list)
    folders: dict[str, list[Owner]] = field(default_factory=dict)
    kept: dict[str, File] = field(default_factory=dict)

    # ---- in message order ----------------------------------------------------------------

    def dump_bridge(self) -> None:
        if not self.host.has_bridge:
            return
        address = self.host.ledger
        if not postgres.is_local(address):
            self.tell("skipped the bridge's ledger, which is elsewhere: dump it before each backup")
            return
        dump = functools.partial(postgres.dump, address, self.host.bridge_user)
        self._record_part(BRIDGE, self._store_output(BRIDGE, DUMP, dump))

    def copy_consistent_stores(self) -> bool:
        """Copy the gateway, Redis and cowboy. Returns whether the copies are consistent."""
        # Without a local Redis every snapshot is None, so the first attempt is consistent.
        for number in range(1, SNAPSHOT_ATTEMPTS_MAX + 1):
            with contextlib.ExitStack() as held:
                before = self._snapshot_redis(held)
                self._copy_databases([name for name in self.places if name == GATEWAY])
                moment = self._snapshot_redis(held)
                self._copy_databases([name for name in self.places if name.startswith(COWBOY)])
                is_consistent = before == moment and moment == self._snapshot_redis(held)
                if moment is not None and (is_consistent or number == SNAPSHOT_ATTEMPTS_MAX):
                    self._copy_redis_files(moment)
            if is_consistent:
                return True
            self.tell(
                f"Redis was written to meanwhile: attempt {number} of {SNAPSHOT_ATTEMPTS_MAX}"
            )
        self.tell("replies sent during the backup may be missing: repeat it at a quieter time")
        return False

    def copy_remaining_files(self) -> None:
        self._copy_databases([name for name in self.places if name.startswith(TAMQ)])
        for place in self.places.values():
            self._copy_files(place)

    def copy_homes(self) -> list[Missing]:
        """Return what cannot be read. They follow the ledgers, so they have each finished turn."""
        missing: list[Missing] = []
        writers = {
            home.file_name: functools.partial(home.back_up, missing) for home in self.host.homes
        }
        self.store_outputs(homes.PART, writers)
        return missing

    def copy_synapse(self) -> None:
        """Last, so that it has every event and transaction id that the bridge's ledger knows."""
        if server := self.host.synapse:
            writers = {name: functools.partial(server.back_up, name) for name in server.file_names}
            self.store_outputs(synapse.PART, writers)

    def store_outputs(self, part: str, writers: Mapping[str, Writer]) -> None:
        sizes = [self._store_output(part, name, write) for name, write in writers.items()]
        if sizes:
            self._record_part(part, sum(sizes))

    # ---- parts ---------------------------------------------------------------------------

    def _snapshot_redis(self, held: contextlib.ExitStack) -> Snapshot | None:
        place = self.places.get(REDIS)
        return None if place is None else redis_aof.take_snapshot(place.folder, held)

    def _copy_redis_files(self, moment: Snapshot) -> None:
        place = self.places[REDIS]
        owner = disk.owner_of(place.folder / moment.name)
        sizes = [
            self._store_file(place, name, file, owner, moment.sizes[name])
            for name, file in moment.files.items()
        ]
        self._store_file(place, moment.name, io.BytesIO(moment.manifest), owner)
        self._record_part(place.name, sum(sizes), moment.at)

    def _copy_databases(self, names: Sequence[str]) -> None:
        """Have each service copy its database, in parallel, and collect the copies."""
        for name in names:
            _check_readable(self.places[name].folder / self.places[name].database)
        for name, path in zip(names, _run_backup_commands(self.host, names), strict=True):
            place = self.places[name]
            if path.parent != place.folder / BACKUPS:
                raise StorageError(f"{path} is not in {place.folder / BACKUPS}")
            owner = disk.owner_of(place.folder / place.database)
            uid, _ = disk.ids_of(owner)
            with disk.open_folder(place.folder, BACKUPS) as folder:
                with disk.open_regular_file(path.name, folder, uid) as file:
                    size = self._store_file(place, place.database, file, owner)
                disk.unlink(path.name, folder)
            self._record_part(name, size)

    def _copy_files(self, place: Place) -> None:
        existing = [name for name in place.names if (place.folder / name).exists()]
        if not existing:
            return
        with disk.open_folder(place.folder) as folder:
            for name in existing:
                with disk.open_regular_file(name, folder) as file:
                    self._store_file(place, name, file, disk.owner_of(place.folder / name))
        self._record_part(place.name, None)

    def _store_file(
        self, place: Place, name: str, file: BinaryIO, owner: Owner, most: int = disk.ALL
    ) -> int:
        """Copy a file into the backup, replacing an earlier attempt. Returns its size."""
        folder = self._make_folder(place.name)
        self.folders[place.name] = [disk.owner_of(source) for source in place.folders]
        (folder / name).unlink(missing_ok=True)
        kept = disk.copy_to_backup(file, folder / name, owner, most)
        self.kept[f"{place.name}/{name}"] = kept
        return kept.bytes

    def _store_output(self, part: str, name: str, write: Writer) -> int:
        """Store what a writer under the service's user id puts into our file. Returns its size."""
        path = self._make_folder(part) / name
        with path.open("xb") as file:
            write(file)
            file.flush()
            os.fsync(file.fileno())
        size, digest = manifest.measure_file(path)
        owner = Owner(user="root", group="root", mode="0600")
        self.kept[f"{part}/{name}"] = File(bytes=size, sha256=digest, **owner.model_dump())
        return size

    def _make_folder(self, name: str) -> Path:
        folder = self.target / name
        folder.mkdir(mode=0o700, exist_ok=True)
        return folder

    def _record_part(self, name: str, size: int | None, at: str = "") -> None:
        self.taken = [part for part in self.taken if part.part != name]
        self.taken.append(Taken(part=name, at=at or manifest.now()))
        self.tell(name if size is None else f"{name}: {size:,} bytes")


def _check_readable(database: Path) -> None:
    """A service can still copy a database that it has open, but the restored one would not open."""
    if os.access(database, os.F_OK) and not os.access(database, os.R_OK):
        raise StorageError(f"{database}: Permission denied", hint="restore its owner and mode")


def _run_backup_commands(host: Host, names: Sequence[str]) -> list[Path]:
    """Run the services' backup commands and return their files. Raises `UnavailableError`."""
    variables = host.variables()

    async def run_all() -> list[Path]:
        return await asyncio.gather(
            *(_run_backup_command(*_backup_command(name), variables) for name in names)
        )

    return asyncio.run(run_all())


def _backup_command(name: str) -> tuple[programs.Program, tuple[str, ...]]:
    """The program and arguments that back up a part."""
    cowboy, tamq, _, gateway = programs.PROGRAMS
    if name == GATEWAY:
        return gateway, ("backup",)
    if name.startswith(COWBOY):
        return cowboy, ("backup", name.removeprefix(COWBOY))
    return tamq, ("--user", name.removeprefix(TAMQ), "backup")


async def _run_backup_command(
    program: programs.Program, words: tuple[str, ...], variables: Mapping[str, str]
) -> Path:
    question = programs.Question("copy", words)
    (answer,) = await programs.query(program, [question], variables, COMMAND_TIMEOUT_S)
    if answer.data is None:
        raise UnavailableError(
            f"{program.name} {' '.join(words)}: {answer.trouble}",
            hint="every service must be running; check with corral doctor",
        )
    return Path(str(answer.data.get("path")))
