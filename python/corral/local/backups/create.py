"""`corral backup --dir`: back up a running deployment."""

import os
from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO, Final

from corral.backup import archive, create
from corral.backup.caches import find_caches
from corral.backup.manifest import Manifest, Missing
from corral.core.errors import StorageError, UnavailableError, UsageError
from corral.local.backups.layout import FILES, LAYOUT_FILE, REPLACED, Layout, LocalHost, list_homes
from corral.local.config import agents, description, last_start, read, toml_text
from corral.local.config.paths import list_paths, locate_files
from corral.local.config.toml_text import Tables
from corral.local.locating import lookup
from corral.local.notes import print_warning
from corral.local.stack import lifecycle, location
from corral.local.stack.account_status import SOCKET_FILE
from corral.local.stack.mode import FAILURE_FILE, USAGE_FILE
from corral.local.starting import stores
from corral.local.starting.reporting import print_finding
from corral.programs import NETWORK_FILE
from corral.runner.protocol.names import (
    CHECK_CLONE_PREFIX,
    CHECK_HOME,
    CHECK_REPOSITORIES,
    CLONES_FOLDER,
    PEOPLE_SUFFIX,
)
from corral.runner.sandbox import temporary

# Each start creates these again, or another part of the backup has them.
TRANSIENT: Final = (
    "lock",
    "env",
    "database",
    USAGE_FILE,
    stores.RECORD_FILE,
    read.LINK_NAME,
    read.COPY_NAME,
    f"{REPLACED}*",
    "pg",
    "synapse/synapse.*",
    "synapse/media",
    "synapse/signing.key",
    NETWORK_FILE,
    SOCKET_FILE,
    FAILURE_FILE,
    "lost+found",
    f"{location.HOMES_FOLDER}/*{temporary.SUFFIX}",
    f"{temporary.REHEARSAL_PREFIX}*",
    f"{location.HOMES_FOLDER}/*{PEOPLE_SUFFIX}/*/{CHECK_HOME}",
    f"state/*/channels/{CHECK_REPOSITORIES}",
    f"agents/state/*/channels/{CHECK_REPOSITORIES}",
    f"{CLONES_FOLDER}/{CHECK_CLONE_PREFIX}*",
)
TRANSIENT_PER_SUPERVISOR: Final = ("logs", "pids", "run")


def create_backup(directory: Path, target: Path, tell: Callable[[str], None]) -> Manifest:
    if lookup.is_stopped(directory):
        error = lookup.explain_stopped(directory)
        raise UnavailableError(error.message, hint=f"copy its folder with cp -a, or {error.hint}")
    if not lifecycle.running(directory) or not lifecycle.default_agent(directory):
        raise UnavailableError(f"no deployment is ready in {directory}", hint="wait for its start")
    if target.resolve().is_relative_to(directory):
        raise UsageError(f"{target} is inside the deployment", hint="choose a folder outside it")
    host = LocalHost.of(Layout.read(directory))
    os.environ["PATH"] = host.search_path(os.environ.get("PATH", os.defpath))
    config = read.ConfigFile.find(directory, may_use_copy=True)
    if config.loss:
        print_warning(config.loss)
    tables = _resolve_paths(config, directory)
    missing: list[Missing] = []
    caches = find_caches(list_homes(directory))
    added = {}
    # A file that --config named goes into the backup as the deployment's own corral.toml.
    if config.path != directory / read.FILE_NAME:
        added[read.FILE_NAME] = toml_text.format_tables(tables, description.NAMED_TABLES).encode()

    def write_layout(output: BinaryIO) -> None:
        output.write(host.layout.model_dump_json().encode())

    def write_files(output: BinaryIO) -> None:
        excluded = _list_excluded(host) | set(caches) | {directory / name for name in added}
        try:
            missing.extend(archive.pack(directory, output, excluded.__contains__, added))
        except OSError as error:
            raise StorageError(f"{error.filename or target}: {error.strerror}") from error

    others = {LAYOUT_FILE: write_layout, FILES: write_files}
    manifest = create.create_backup(host, target, tell, others, missing)
    if caches:
        names = ", ".join(sorted(set(caches.values())))
        tell(f"left out: package caches in the sandboxes' homes, which tools fill again ({names})")
    for line in _list_outside(tables, directory):
        tell(f"not in the backup: {line}")
    return manifest


def _list_excluded(host: LocalHost) -> set[Path]:
    directory = host.layout.directory
    excluded = {path for pattern in TRANSIENT for path in directory.glob(pattern)}
    for folder in (directory, host.agent_folder):
        excluded |= {folder / name for name in TRANSIENT_PER_SUPERVISOR}
    for place in host.places().values():
        if place.database:
            names = [place.database + suffix for suffix in ("", "-wal", "-shm", "-journal")]
            excluded |= {place.folder / name for name in (*names, create.BACKUPS)}
        else:
            excluded.add(place.folder)
    return excluded


def _resolve_paths(config: read.ConfigFile, directory: Path) -> Tables:
    """Return the deployment's tables, such that they mean the same in another folder."""
    tables = dict(config.tables)
    folder = config.path.parent
    for key in tables.keys() & description.NAMED_TABLES:
        tables[key] = {name: locate_files(table, folder) for name, table in tables[key].items()}
    for key in tables.keys() & description.SERVICE_TABLES:
        tables[key] = locate_files(tables[key], folder)
    local = description.read_local_agents(config.tables, folder, directory)
    # A deployment that release 0.3 started last has no file.
    if not tables and (saved := last_start.import_agent(directory, print_finding)):
        tables["agents"] = {"scout": {}}
        local = {"scout": saved}
    for name, agent in local.items():
        for_bridge = toml_text.pick(tables["agents"][name], agents.BRIDGE_KEYS)
        tables["agents"][name] = agents.describe_agent(agent) | for_bridge
    return tables


def _list_outside(tables: Tables, directory: Path) -> list[str]:
    """Describe what the deployment uses outside its folder, which the backup lacks."""
    lines = []
    for key in description.NAMED_TABLES:
        for name, table in tables.get(key, {}).items():
            paths = [value for setting, value in table.items() if setting.endswith("_file")]
            paths += [table.get("working_directory"), *table.get("env_files", ())]
            paths += [project["path"] for project in table.get("projects", {}).values()]
            outside = [path for path in paths if path and not Path(path).is_relative_to(directory)]
            lines += [f"{path} ({key}.{name})" for path in outside]
    for setting, path in list_paths("gateway", tables.get("gateway", {})):
        if not Path(path).is_relative_to(directory):
            lines.append(f"{path} ({setting})")
    last = "the agents' programs, logins and histories, such as ~/.claude or ~/.codex"
    if any(agents.has_sandbox(table) for table in tables.get("agents", {}).values()):
        last += "; but a sandbox's private home is in the backup, with its login"
    return [*dict.fromkeys(lines), last]
