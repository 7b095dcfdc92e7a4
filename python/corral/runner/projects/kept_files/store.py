"""The folder in which an agent's runner keeps the ignored files of removed clones.

Each removed clone has a record `PROJECT-CONVERSATION.HOME.json` and, if any file was kept, an
archive with the suffix `.tar`. The record outlasts an archive that has expired or made room, so
that the next clone's note can name what is gone. An archive without a record is for the operator.
"""

import contextlib
import json
import os
import secrets
import time
from collections.abc import Collection, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final, NamedTuple

from corral.core import codec, logs
from corral.core.text import join_first, sanitise_file_name
from corral.runner.projects.repositories.git import Git
from corral.runner.projects.repositories.repository import resolve
from corral.runner.projects.repositories.unfinished import list_submodule_trees
from corral.runner.replies.choices import format_name
from corral.runner.storage import records
from corral.runner.storage.directories import Channel, make_private, write_durably

RETENTION_DAYS: Final = 30
AGENT_MAX_BYTES = 1024 * 1024 * 1024
PARTIAL_MAX_AGE_S: Final = 3600  # by then, the runner that wrote it was killed
NAMES_MAX: Final = 5  # in each sentence of a note
_NO_HOME: Final = "shared"  # of a conversation whose agent has no separate homes
_LIST_VISIBLE: Final = ("ls-files", "-z", "-t", "--others", "--exclude-standard")

_log = logs.get("cowboy.runner")


@dataclass(frozen=True)
class _Record:
    """What was kept of one clone. `kept` and `left_out` are lists of names, as a note has them."""

    kept: str = ""
    left_out: str = ""
    size_bytes: int = 0
    is_expendable: bool = False


class Restored(NamedTuple):
    """The note for the chat and the model, and whether the archive has any file left to give."""

    note: str = ""
    has_remainder: bool = False


class KeptFiles:
    """The kept files of one agent, which its sources share. No sandbox sees `folder`."""

    def __init__(self, folder: Path, git: Git) -> None:
        self._folder = folder
        self._git = git

    def locate(self, project: str, conversation: Channel) -> Path:
        """Return the record of a conversation's clone, in the home that it has now."""
        home = conversation.read_record(records.HOME) or _NO_HOME
        return self._name_record(project, conversation, sanitise_file_name(home))

    def find(self, project: str, conversation: Channel) -> Path | None:
        """Return the record whose files a conversation's new clone gets, if there is one.

        Files from another home stay there. Those from before there were homes come along, as the
        clone itself would have.
        """
        own = self.locate(project, conversation)
        earlier = self._name_record(project, conversation, _NO_HOME)
        return next(filter(os.path.lexists, (own, earlier)), None)

    async def keep(
        self, checkout: Path, path: Path, copies: Collection[str], *, is_expendable: bool
    ) -> None:
        """Durably store a clone's ignored files under the record `path`.

        `copies` are those from `copy_ignored`. An archive that `is_expendable` makes room first.
        Raises `CommandError` and `OSError`, and then the clone must stay.
        """
        from corral.runner.projects.kept_files.archives import Transfer, pack_files
        from corral.runner.projects.kept_files.selection import select_files

        chosen = await select_files(self._git, checkout, copies)
        self.discard(path, keeps_archive=True)  # left by a kill, or by a rollback
        packed = Transfer()
        if chosen.files:
            make_private(self._folder)
            root = resolve(checkout.parent) / checkout.name
            packed = await pack_files(root, chosen.files, _locate_archive(path))
        left_out = _format_reasons(packed.left_out | chosen.left_out)
        record = _Record(_format_names(packed.names), left_out, packed.size_bytes, is_expendable)
        try:
            if record.kept or record.left_out:
                write_durably(path, json.dumps(asdict(record)).encode())
        except OSError:
            if record.kept:  # a note alone does not keep a full disk from being freed
                raise

    async def restore(self, path: Path, clone: Path) -> Restored:
        """Put a record's files into a clone that no agent has had yet.

        Raises `CommandError` and `OSError`, and then the files stay kept.
        """
        from tarfile import TarError

        from corral.runner.projects.kept_files.archives import unpack_files

        record = _read_record(path)
        archive = _locate_archive(path)
        sentences = []
        has_remainder = False
        if _is_current(archive):
            root = resolve(clone)
            submodules = await list_submodule_trees(self._git, clone, root)
            try:
                unpacked = await unpack_files(archive, root, submodules)
            except TarError:
                sentences.append(f"The kept ignored files are damaged: {record.kept}.")
                has_remainder = True
            else:
                await self._keep_out_of_commits(clone, unpacked.names)
                if unpacked.names:
                    names = _format_names(unpacked.names)
                    sentences.append(f"The earlier clone's ignored files are back: {names}.")
                if unpacked.left_out:
                    names = _format_reasons(unpacked.left_out)
                    sentences.append(f"Kept for the operator, but not put back: {names}.")
                    has_remainder = True
        elif record.kept:
            limits = f"{RETENTION_DAYS} days and {AGENT_MAX_BYTES >> 30} GiB for all chats"
            sentences.append(f"Ignored files are kept for {limits}. These are gone: {record.kept}.")
        if record.left_out:
            sentences.append(f"Not kept from the earlier clone: {record.left_out}.")
        return Restored(" ".join(sentences), has_remainder)

    def discard(self, path: Path, *, keeps_archive: bool = False) -> None:
        """Delete a record, whose files a clone has. The operator may still need its archive."""
        archive = _locate_archive(path)
        with contextlib.suppress(OSError):  # the clone's next removal tries again
            if keeps_archive and archive.exists():
                archive.rename(archive.with_suffix(f".{secrets.token_hex(4)}.tar"))
            path.unlink(missing_ok=True)
            archive.unlink(missing_ok=True)

    def trim(self) -> None:
        """Delete the archives that have expired, and then as many as the agent's limit needs.

        Those of single runs and ended pull requests go first, and otherwise the oldest.
        """
        try:
            for partial in self._folder.glob("*.partial"):
                if partial.stat().st_mtime < time.time() - PARTIAL_MAX_AGE_S:
                    partial.unlink()
            total_bytes = 0
            for archive, size_bytes in self._list_by_priority():
                is_current = _is_current(archive)
                if is_current:
                    total_bytes += size_bytes
                if not is_current or total_bytes > AGENT_MAX_BYTES:
                    archive.unlink()
                    _log.info("kept_files_deleted", path=str(archive))
        except OSError as error:  # the next sweep tries again
            _log.warning("kept_files_not_trimmed", error=error.strerror)

    def _list_by_priority(self) -> list[tuple[Path, int]]:
        """Return each archive with the size of its files. The last one is the first to go."""
        rows = []
        for archive in self._folder.glob("*.tar"):
            status = archive.stat()
            record = _read_record(archive.with_suffix(".json"))
            size_bytes = record.size_bytes if record.kept else status.st_size
            rows.append((record.is_expendable, -status.st_mtime_ns, archive, size_bytes))
        return [(archive, size_bytes) for _, _, archive, size_bytes in sorted(rows)]

    async def _keep_out_of_commits(self, clone: Path, names: Collection[str]) -> None:
        """Ignore the restored files whose pattern was only on another branch or in `.git`."""
        from corral.runner.projects.clones.safeguards import append, format_pattern

        listing = await self._git.run_in(clone, *_LIST_VISIBLE)
        visible = {entry.removeprefix("? ") for entry in listing.split("\0")}
        patterns = b"".join(format_pattern(name) for name in names if name in visible)
        append(clone / ".git/info/exclude", b"\n" + patterns)

    def _name_record(self, project: str, conversation: Channel, home: str) -> Path:
        return self._folder / f"{project}-{conversation.directory.name}.{home}.json"


def _locate_archive(record: Path) -> Path:
    return record.with_suffix(".tar")


def _is_current(archive: Path) -> bool:
    """Whether an archive exists, and has not expired. Raises `OSError`."""
    try:
        return time.time() - archive.stat().st_mtime <= RETENTION_DAYS * 86_400
    except FileNotFoundError:
        return False


def _read_record(path: Path) -> _Record:
    """Return a record. One that is missing or damaged is empty."""
    with contextlib.suppress(OSError, ValueError):
        return codec.convert(json.loads(path.read_bytes()), _Record)
    return _Record()


def _format_names(names: Sequence[str]) -> str:
    return join_first([format_name(name) for name in names[:NAMES_MAX]], len(names))


def _format_reasons(reasons: Mapping[str, str]) -> str:
    first = list(reasons)[:NAMES_MAX]
    return join_first([f"{format_name(name)} ({reasons[name]})" for name in first], len(reasons))
