"""`corral restore --dir`: restore a deployment's backup, into any folder and for any user."""

import asyncio
import grp
import os
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

from corral.backup import archive, synapse
from corral.backup.manifest import Manifest
from corral.backup.paths import DEPLOYMENT
from corral.backup.restore import RestoreRun, verify_backup
from corral.core import files
from corral.core.errors import ConfigError, StorageError, UnavailableError, UsageError
from corral.local.backups import relocation
from corral.local.backups.layout import FILES, LAYOUT_FILE, REPLACED, Layout, LocalHost
from corral.local.backups.outside import list_unusable
from corral.local.config.read import FILE_NAME
from corral.local.servers import folder_names
from corral.local.servers.postgres import choose_postgres
from corral.local.servers.redis import check_socket_path, write_private
from corral.local.stack import lifecycle, location
from corral.local.stack.bridge import create_databases
from corral.local.starting import stores

Tell = Callable[[str], None]


def restore(directory: Path, source: Path, tell: Tell, *, replace: bool) -> None:
    """A refusal changes nothing. With `replace`, existing state is moved into a subfolder."""
    manifest = verify_backup(source, tell)
    if f"{DEPLOYMENT}/{LAYOUT_FILE}" not in manifest.files:
        raise ConfigError(f"{source} is the backup of a NixOS host", hint="leave out --dir")
    original = Layout.model_validate_json((source / DEPLOYMENT / LAYOUT_FILE).read_bytes())
    host = LocalHost.of(original.model_copy(update={"directory": directory}))
    _check_target(host, source)
    with lifecycle.locked(directory):
        _clear_folder(directory, tell, replace=replace)
        directory.chmod(0o711 if host.has_bridge else 0o700)
        try:
            archive.unpack(source / DEPLOYMENT / FILES, directory)
        except OSError as error:
            raise StorageError(f"{error.filename or directory}: {error.strerror}") from error
        relocation.relocate_files(original.directory, directory)
        relocation.relocate_clones(original.directory, directory)
        for home in relocation.relocate_homes(original.directory, directory):
            tell(f"warning: the sessions in {home} may open only in {original.directory}")
            tell("  restore the backup there, or check that bubblewrap works and restore it again")
        run = RestoreRun(
            host, source, tell, _adopt(manifest, host), replace=False, server=host.synapse
        )
        _restore_stores(host, run)
        stores.record_stores(directory)
        os.sync()
        (directory / location.RESTORING).unlink()
        files.sync_folder(directory)
    _report_unusable_paths(directory, tell)


def _report_unusable_paths(directory: Path, tell: Tell) -> None:
    """Another user or machine may lack what the settings name outside the deployment."""
    path = directory / FILE_NAME
    if path.exists() and (lines := list_unusable(files.read_toml(path), directory)):
        tell(f"warning: before the start, restore these paths or change them in {path}:")
        for line in lines:
            tell(f"  {line}")


def _check_target(host: LocalHost, source: Path) -> None:
    directory = host.layout.directory
    major = host.layout.postgres_major
    if source.resolve().is_relative_to(directory):
        raise UsageError(f"{source} is inside the deployment", hint="move it elsewhere")
    nearest = next(path for path in (directory, *directory.parents) if os.access(path, os.F_OK))
    if not os.access(nearest, os.W_OK | os.X_OK):
        raise UnavailableError(f"you cannot write to {nearest}", hint="choose another --dir")
    if lifecycle.running(directory):
        raise UsageError(
            f"`corral up` is running in {directory}",
            hint="stop it first; for the service: systemctl --user stop corral",
        )
    if host.has_bridge:
        folder_names.check_for_postgres(directory)
    for agent in host.agents:
        check_socket_path(host.agent_folder / "run" / agent / "control.sock")
    if major is not None and choose_postgres().major < major:
        raise UnavailableError(f"this backup needs PostgreSQL {major} or later", hint="install it")


def _clear_folder(directory: Path, tell: Tell, *, replace: bool) -> None:
    kept = (lifecycle.LOCK_FILE, ".gitignore", "lost+found", location.RESTORING)
    state = [path for path in directory.iterdir() if path.name not in kept]
    state = [path for path in state if not path.name.startswith(REPLACED)]
    if state and not replace:
        raise StorageError(
            f"{directory} is not empty", hint="choose an empty folder, or use --replace"
        )
    # `corral up` refuses the folder until `restore` removes this file.
    write_private(directory / location.RESTORING, "")
    if state:
        prefix = f"{REPLACED}{datetime.now(UTC):%Y-%m-%d}-"
        aside = Path(tempfile.mkdtemp(prefix=prefix, dir=directory))
        for path in state:
            path.rename(aside / path.name)
        tell(f"the previous state is in {aside}; delete it when you no longer need it")


def _adopt(manifest: Manifest, host: LocalHost) -> Manifest:
    """Give the files to the current user, whose name may differ from the one in the backup."""
    owner = {"user": host.bridge_user, "group": grp.getgrgid(os.getegid()).gr_name}
    folders = {
        name: [folder.model_copy(update=owner) for folder in chain]
        for name, chain in manifest.folders.items()
    }
    copies = {name: file.model_copy(update=owner) for name, file in manifest.files.items()}
    return manifest.model_copy(update={"folders": folders, "files": copies})


def _restore_stores(host: LocalHost, run: RestoreRun) -> None:
    for place in host.places().values():
        run.restore_place(place)
    if not host.has_bridge:
        return
    postgres = host.postgres
    os.environ["PATH"] = host.search_path(os.environ.get("PATH", os.defpath))
    postgres.prepare(durable=True)
    with ExitStack() as stack:
        stack.callback(postgres.stop)
        postgres.start()
        asyncio.run(create_databases(postgres, has_synapse=run.server is not None))
        run.restore_bridge()
        if run.server is not None:
            run.server.restore(run.source / synapse.PART, replace=False)
            run.tell(f"{synapse.PART}: database, signing key and uploads restored")
