"""Refuse a start that would put a new, empty store in the place of a lost one.

A deployment lists its stores once they are set up. A store that is not listed may be created, so an
interrupted first start can be repeated. An agent's ledger is not listed: Redis knows its identity,
and its loss stops only that agent (see `stack.daemon_faults`).
"""

import os
import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from corral.core import files
from corral.core.errors import ConfigError, StorageError
from corral.core.redis import append_only
from corral.core.sqlfiles import load_sql
from corral.core.sqlite.loss import list_proofs
from corral.local import hints
from corral.local.accounts.checks import RECORD_FILE as ACCOUNTS_FILE
from corral.local.config.last_start import find_synapse_database
from corral.local.config.read import FILE_NAME as CONFIG_FILE
from corral.local.notes import print_warning
from corral.local.servers import config_files, postgres
from corral.local.servers.redis import write_private
from corral.local.servers.redis_data import APPEND_ONLY
from corral.local.stack import invitations
from corral.local.stack.bridge import FACTS_FILE, SYNAPSE
from corral.local.stack.mode import USAGE_FILE

RECORD_FILE: Final = "stores.txt"
HEADER: Final = "# A start checks that none of these is missing or empty.\n"
CLUSTER: Final = "pg/data"
SIGNING_KEY: Final = "synapse/signing.key"
SYNAPSE_DATABASE: Final = "synapse/synapse.db"
_REDIS: Final = f"redis/{APPEND_ONLY}"
_GATEWAY: Final = "gateway/gateway.db"
_AGENT_FOLDERS: Final = ("", "agents/")  # without and with a bridge
_SQLITE_HEADER: Final = b"SQLite format 3\0"
_CERTIFICATE: Final = "gateway/tls.pem"
# Deleting one of these is the way to replace it.
_REPLACEABLE: Final = {
    CONFIG_FILE: "the agents and settings that it had no longer apply",
    "webhook_secret": "give the new secret to the webhooks' senders",
    "gateway/token": "copy the new token to the bridge's machine",
    _CERTIFICATE: "give the bridge the new URL, which has the certificate's fingerprint",
}


def check_stores(directory: Path) -> None:
    """Raise `StorageError` for a lost or damaged store. The caller holds the deployment's lock."""
    try:
        postgres.check_cluster(directory / CLUSTER)
        for folder in _AGENT_FOLDERS:
            append_only.check_files(directory / folder / _REDIS)
        if find_synapse_database(directory) == "sqlite":
            _check_header(directory / SYNAPSE_DATABASE)
        _check_listed(directory)
    except StorageError as error:
        hint = hints.explain_restore(directory) + _explain_gateway_reset(directory)
        raise StorageError(error.message, hint=hint) from None
    except OSError as error:
        raise StorageError(f"{error.filename or directory}: {error.strerror}") from None


def record_stores(directory: Path) -> None:
    """List the stores that exist. Call this only when none of them is being set up."""
    names = [FACTS_FILE, CLUSTER, SIGNING_KEY, *_REPLACEABLE]
    if config_files.is_generated(directory / CONFIG_FILE):
        names.remove(CONFIG_FILE)
    if find_synapse_database(directory) == "sqlite":
        names.append(SYNAPSE_DATABASE)
    for folder in _AGENT_FOLDERS:
        names += [folder + _REDIS, folder + _GATEWAY]
    _write_record(directory, [name for name in names if not files.describe_loss(directory / name)])


def list_databases(directory: Path) -> list[str]:
    """Return the databases that PostgreSQL must already have."""
    if CLUSTER not in _list_stores(directory):
        return []
    return ["bridge", SYNAPSE] if "postgres" in _list_homeservers(directory) else ["bridge"]


def remove_unfinished_homeserver(directory: Path) -> None:
    """Synapse creates its schema in several commits, and cannot resume that after a kill."""
    database = directory / SYNAPSE_DATABASE
    if SYNAPSE_DATABASE in _list_stores(directory) or files.describe_loss(database):
        return
    if _has_no_account(database):
        for suffix in ("-wal", "-shm", "-journal", ""):
            Path(f"{database}{suffix}").unlink(missing_ok=True)


def _has_no_account(database: Path) -> bool:
    """False if that is not certain."""
    sql = load_sql("corral.local", "sql/stores.sql")
    with suppress(sqlite3.Error), closing(sqlite3.connect(database)) as connection:
        if not connection.execute(sql["synapse_users_table"]).fetchone():
            return True
        return not connection.execute(sql["synapse_user"]).fetchone()
    return False


def _check_header(database: Path) -> None:
    with suppress(OSError), database.open("rb") as file:
        if file.read(len(_SQLITE_HEADER)) not in (b"", _SQLITE_HEADER):
            raise StorageError(f"{database} is not a database")


def _check_listed(directory: Path) -> None:
    names = _list_stores(directory)
    problems = []
    for name in names:
        path = directory / name
        loss = files.describe_loss(path)
        if loss and name in _REPLACEABLE:
            if name == _CERTIFICATE:  # the gateway replaces only a missing one
                path.unlink(missing_ok=True)
            print_warning(f"{path} {loss}; {_REPLACEABLE[name]}")
        elif loss:
            problems.append(f"{path} {loss}")
    if problems:
        _write_record(directory, names)  # a user without a backup edits it
        raise StorageError(f"{' and '.join(problems)}, but this deployment has run before")


def _explain_gateway_reset(directory: Path) -> str:
    """Return a further sentence for the hint, if the gateway's database is lost."""
    for name in _list_stores(directory):
        if name.endswith(_GATEWAY) and files.describe_loss(directory / name):
            steps = [f"delete the line {name} from {directory / RECORD_FILE}"]
            steps += [f"remove {proof}" for proof in list_proofs(directory / name)]
            return f". To reset the gateway, which loses its tasks, {' and '.join(steps)}"
    return ""


def _write_record(directory: Path, names: Iterable[str]) -> None:
    write_private(directory / RECORD_FILE, HEADER + "".join(f"{name}\n" for name in names))


def _list_stores(directory: Path) -> list[str]:
    record = directory / RECORD_FILE
    if files.describe_loss(record):
        return list(_infer_stores(directory))
    lines = [line.strip() for line in files.read_text(record).splitlines()]
    return [line for line in lines if line and not line.startswith("#")]


def _infer_stores(directory: Path) -> Iterator[str]:
    """Releases up to 0.7 list nothing, but they write some files only after a store is set up."""
    homeservers = _list_homeservers(directory)
    has_synapse = bool(homeservers) or os.access(directory / invitations.TOKEN_FILE, os.F_OK)
    if has_synapse or os.access(directory / ACCOUNTS_FILE, os.F_OK):
        yield from (FACTS_FILE, CLUSTER)
    if has_synapse:
        yield SIGNING_KEY
    if "sqlite" in homeservers and find_synapse_database(directory) == "sqlite":
        yield SYNAPSE_DATABASE
    for folder in _AGENT_FOLDERS:
        if any((directory / folder).glob("state/*/ledger.db")):
            yield folder + _REDIS
        if _has_gateway_been_ready(directory, directory / folder):
            yield folder + _GATEWAY


def _list_homeservers(directory: Path) -> list[str]:
    """Return the kinds of database with which Synapse and the bridge have run."""
    with suppress(ConfigError):
        return list(invitations.read_record(directory))
    return []


def _has_gateway_been_ready(directory: Path, agent_folder: Path) -> bool:
    """Whether a start has finished since the gateway was first configured and started."""
    with suppress(OSError):
        configured_ns = (agent_folder / "gateway/token").stat().st_mtime_ns
        has_finished = (directory / USAGE_FILE).stat().st_mtime_ns > configured_ns
        return has_finished and (agent_folder / "pids/gateway").exists()
    return False
