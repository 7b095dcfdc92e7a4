"""Notice that a service's database is missing or empty, before SQLite creates a new one."""

import contextlib
from pathlib import Path

from corral.core.errors import StorageError
from corral.core.files import describe_loss, sync_folder


def check_not_lost(database: Path) -> None:
    """Raise `StorageError` if there is proof that a missing or empty database had content."""
    loss = describe_loss(database)
    if not loss:
        return
    if proofs := list_proofs(database):
        names = " and ".join(proof.name for proof in proofs)
        raise StorageError(
            f"{database} {loss}, but it was in use before",
            hint=f"put it back, or restore a backup; to start without its data, move {names} "
            "out of that folder",
            ids={"path": str(database)},
        )


def list_proofs(database: Path) -> list[Path]:
    """Return the files which show that a database has been in use."""
    # SQLite would delete this log, which has the newest commits.
    log = Path(f"{database}-wal")
    proofs = [] if describe_loss(log) else [log]
    if _locate_mark(database).exists():
        proofs.append(_locate_mark(database))
    return proofs


def mark_created(database: Path) -> None:
    """Record that the database has its schema. On a full disk, a later start does that."""
    with contextlib.suppress(OSError):
        _locate_mark(database).touch(mode=0o600, exist_ok=False)
        sync_folder(database.parent)


def _locate_mark(database: Path) -> Path:
    return database.with_name(f".{database.name}.created")
