"""Collect the doctor's facts about files, disks, the ledger's header and namespaces."""

import os
import re
import socket
import stat
import struct
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from corral.core.errors import ConfigError, CorralError
from corral.core.files import read_config
from corral.cowboy.doctor.commands import DEFAULT_PATH
from corral.cowboy.doctor.facts import DiskFact, FileFact, LedgerFile, NamespaceFacts
from corral.cowboy.settings import CowboySettings
from corral.cowboy.streams import netns
from corral.runner.protocol.report import read_report

EGRESS_TIMEOUT_S: Final = 2.0
WAL_FRAMES_MAX: Final = 200_000
# Sizes in SQLite's file format.
_HEADER_BYTES: Final = 100
_WAL_HEADER_BYTES: Final = 32
_FRAME_HEADER_BYTES: Final = 24
_PRIVATE = 0o077
_NOT_FOR_OTHERS = 0o027
_NOT_WRITABLE = 0o022
_EGRESS = re.compile(r"ip daddr (?P<address>\S+) (?P<protocol>tcp|udp) dport (?P<port>\d+) accept")
# Settings that the agent's units have but the operator's environment does not.
_UNIT_SETTINGS = ("state_dir", "runtime_dir", "runner_dir", "metrics_dir")


def unit_settings(settings: CowboySettings, agent: str) -> CowboySettings:
    """Add the settings of the agent's units, from the `settings.json` beside `sources.json`.

    This command's own environment takes precedence. An unreadable file is ignored.
    """
    try:
        config = read_config(settings.config_dir / agent / "settings.json")
        given = {name: Path(config[name]) for name in _UNIT_SETTINGS if config.get(name)}
    except ConfigError, TypeError:
        return settings
    new = {name: path for name, path in given.items() if name not in settings.model_fields_set}
    return settings.model_copy(update=new)


def search_path(settings: CowboySettings, agent: str) -> str | None:
    """Return the PATH of the agent's runs, or None if it is unknown or a NixOS unit's."""
    if os.path.lexists(settings.config_dir / agent / "settings.json"):
        return None
    if reported := read_report(settings.runner_socket(agent)).search_path:
        return reported
    return None if settings.runs_inherit else DEFAULT_PATH


# ---------------------------------------------------------------- files and disks


def collect_files(settings: CowboySettings, agent: str) -> tuple[FileFact, ...]:
    """Collect the modes of all files that must have restricted permissions."""
    return tuple(
        _stat_file(path, forbidden, optional)
        for path, forbidden, optional in _restricted_paths(settings, agent)
    )


def _restricted_paths(settings: CowboySettings, agent: str) -> Iterator[tuple[Path, int, bool]]:
    """Yield each path, its forbidden mode bits, and whether it may be missing."""
    state = settings.state_path(agent)
    ledger = settings.ledger_path(agent)
    # Anyone who can write to a directory can replace a private file in it.
    for folder in (settings.config_dir, settings.state_dir, settings.runtime_dir):
        yield folder, _NOT_WRITABLE, True
    yield settings.sources_path(agent).parent, _NOT_WRITABLE, True
    yield settings.sources_path(agent), _NOT_WRITABLE, False
    yield settings.runtime_path(agent), _NOT_WRITABLE, False
    yield settings.control_socket(agent), _PRIVATE, True
    yield settings.runner_socket(agent).parent, _NOT_WRITABLE, True
    yield settings.runs_path(agent), _NOT_FOR_OTHERS, True
    yield settings.operator_env, _PRIVATE, True
    yield settings.runtime_dir / "redis.acl", _PRIVATE, True
    if credential := os.environ.get("COWBOY_REDIS_PASSWORD_FILE"):
        yield Path(credential), _PRIVATE, False
    secrets = settings.state_dir / "secrets"
    yield secrets, _PRIVATE, True
    yield state, _NOT_FOR_OTHERS, False
    for path in (ledger, Path(f"{ledger}-wal"), Path(f"{ledger}-shm"), settings.lock_path(agent)):
        yield path, _PRIVATE, True
    for folder in (secrets, state / "backups"):
        for path in _list_folder(folder):
            yield path, _PRIVATE, True


def _list_folder(folder: Path) -> list[Path]:
    try:
        return sorted(folder.iterdir())
    except OSError:
        return []  # the directory's own mode check reports the cause


def _stat_file(path: Path, forbidden: int, optional: bool) -> FileFact:
    try:
        mode = stat.S_IMODE(path.stat().st_mode)
    except FileNotFoundError, NotADirectoryError:
        return FileFact(str(path), forbidden, None, optional=optional, missing=True)
    except OSError as error:
        return FileFact(str(path), forbidden, None, error.strerror or "", optional=optional)
    return FileFact(str(path), forbidden, mode, optional=optional)


def collect_disks(settings: CowboySettings, agent: str) -> tuple[DiskFact, ...]:
    """Collect the free space for the ledger and, if enabled, the metrics."""
    folders = [settings.state_path(agent)]
    if settings.metrics_dir is not None:
        folders.append(settings.metrics_dir)
    return tuple(_stat_disk(folder) for folder in folders)


def _stat_disk(folder: Path) -> DiskFact:
    # If the directory is inaccessible, use its nearest accessible ancestor's file system.
    for place in (folder, *folder.parents):
        try:
            usage = os.statvfs(place)
        except FileNotFoundError, PermissionError:
            continue
        except OSError as error:
            return DiskFact(str(folder), None, None, error.strerror or "")
        inodes = usage.f_favail if usage.f_files else None
        return DiskFact(str(folder), usage.f_bavail * usage.f_frsize, inodes)
    return DiskFact(str(folder), None, None, "it is not there")


# ---------------------------------------------------------------- the ledger's file


def ledger_file(path: Path) -> LedgerFile:
    """Read the application id and schema version from the file and its write-ahead log."""
    try:
        with path.open("rb") as file:
            header = file.read(_HEADER_BYTES)
        newer = _first_page(Path(f"{path}-wal"))
    except FileNotFoundError:
        return LedgerFile(exists=False)
    except OSError as error:
        return LedgerFile(exists=True, error=error.strerror or "")
    header = newer or header
    if len(header) < _HEADER_BYTES:
        return LedgerFile(exists=True, error="the file is empty")
    if not header.startswith(b"SQLite format 3\0"):
        return LedgerFile(exists=True, application_id=-1)  # reported as another program's
    (schema,) = struct.unpack_from(">I", header, 60)  # PRAGMA user_version
    (application_id,) = struct.unpack_from(">I", header, 68)
    return LedgerFile(exists=True, application_id=application_id, schema=schema)


def _first_page(wal: Path) -> bytes | None:
    """The header of the last committed first page in a write-ahead log; None without one."""
    try:
        file = wal.open("rb")
    except FileNotFoundError:
        return None
    with file:
        head = file.read(_WAL_HEADER_BYTES)
        if len(head) < _WAL_HEADER_BYTES:
            return None
        page_size = struct.unpack_from(">I", head, 8)[0] or 65_536
        salt = head[16:24]
        committed_page = None
        uncommitted_page = None
        offset = _WAL_HEADER_BYTES
        for _ in range(WAL_FRAMES_MAX):
            file.seek(offset)
            frame = file.read(_FRAME_HEADER_BYTES + _HEADER_BYTES)
            if len(frame) < _FRAME_HEADER_BYTES + _HEADER_BYTES or frame[8:16] != salt:
                break  # the remaining frames predate the last log reset
            page_number, committed = struct.unpack_from(">II", frame)
            if page_number == 1:
                uncommitted_page = frame[_FRAME_HEADER_BYTES:]
            if committed and uncommitted_page is not None:
                committed_page = uncommitted_page
                uncommitted_page = None
            offset += _FRAME_HEADER_BYTES + page_size
        return committed_page


# ---------------------------------------------------------------- namespaces


def collect_namespace(
    settings: CowboySettings, name: str | None, daemon_pid: int | None, folder: Path | None = None
) -> NamespaceFacts:
    """Check that the namespace exists, that the daemon is in it, and what it can reach.

    When run as root with destinations to test, this moves the process into the namespace.
    """
    if name is None:
        return NamespaceFacts()
    folder = folder or netns.NAMESPACES
    try:
        wanted = netns.identity_of(folder / name)
    except FileNotFoundError:
        return NamespaceFacts(name, missing=True)
    except OSError as error:
        return NamespaceFacts(name, error=error.strerror or "")
    same, reason = _is_in_namespace(wanted, daemon_pid)
    targets = _egress_targets(settings)
    problem = ""
    tried: list[tuple[str, str]] = []
    if targets:
        try:
            netns.enter(name, folder)
            tried = [
                (f"{address}:{port}/{protocol}", _probe_destination(address, protocol, port))
                for address, protocol, port in targets
            ]
        except CorralError as error:
            problem = error.message
    return NamespaceFacts(name, same=same, error=reason, egress=tuple(tried), egress_error=problem)


def _is_in_namespace(wanted: tuple[int, int], pid: int | None) -> tuple[bool | None, str]:
    """Return the answer and an empty text, or None and the reason why it is unknown."""
    if pid is None:
        return None, "the daemon is unreachable"
    try:
        return netns.of_process(pid) == wanted, ""
    except OSError as error:
        return None, f"/proc/{pid}/ns/net: {error.strerror}"


def _egress_targets(settings: CowboySettings) -> list[tuple[str, str, int]]:
    """Return the destinations that the namespace's nftables rules allow."""
    try:
        rules = (settings.config_dir / "namespace.nft").read_text()
    except OSError:
        return []
    return [
        (rule["address"].split("/")[0], rule["protocol"], int(rule["port"]))
        for rule in _EGRESS.finditer(rules)
    ]


def _probe_destination(address: str, protocol: str, port: int) -> str:
    """Return why a destination is unreachable, or "". A refused connection counts as reachable."""
    kind = socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    with socket.socket(family, kind) as connection:
        connection.settimeout(EGRESS_TIMEOUT_S)
        try:
            connection.connect((address, port))
        except ConnectionRefusedError:
            return ""
        except TimeoutError:
            return f"no response within {EGRESS_TIMEOUT_S:g} s"
        except OSError as error:
            return error.strerror or "cannot be reached"
    return ""
