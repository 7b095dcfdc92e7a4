"""The agent's files: a directory per channel, ACP session ids, and a turn's attachments."""

import contextlib
import json
import mimetypes
import os
import shutil
from collections.abc import Iterable, Iterator
from itertools import count, islice
from pathlib import Path
from typing import Any

from corral.core import codec
from corral.core.files import sync_path
from corral.core.shapes import as_object
from corral.core.text import sanitise_file_name
from corral.core.wire.attachments import COUNT_MAX, Attachment, AttachmentError
from corral.runner.protocol.plan import session_uuid
from corral.runner.storage import records
from corral.runner.storage.records import Record
from corral.runner.voice.audio import is_audio

NAME_MAX_BYTES = 200
RETENTION_S = 7 * 86_400  # of uploads, lists of tool calls, and a one-off conversation's records
DRAFT = "new"  # the suffix of a file that is being written
UPLOAD_DRAFT = "upload-draft"  # the same for uploads, which a sandbox's proxy writes too
_SUFFIXES = {"data": ".json", "url": ".url"}


class OutputTooLargeError(AttachmentError):
    """The files that a run returned exceed `attachments_max_bytes`."""


class DamagedRecordError(Exception):
    """A record that limits a conversation cannot be read. The message is for the sender."""

    def __init__(self, path: Path) -> None:
        super().__init__(f"its record {path.name} is damaged; the operator can restore that file")


class RecordSet:
    """The records of one key, each a file named `directory` plus the record's suffix."""

    def __init__(self, root: Path, key: str) -> None:
        self.directory = root / session_uuid(key)

    def locate_record(self, name: str) -> Path:
        return self.directory.with_suffix(f".{name}").absolute()

    def has_record(self, name: str) -> bool:
        return os.path.lexists(self.locate_record(name))

    def find_record[Content](self, record: Record[Content]) -> Content | None:
        """Return a record's content, or None if it is missing or damaged. Never raises."""
        try:
            return self._parse_record(record)
        except OSError, codec.CodecError:
            return record.if_damaged if self.has_record(record) else None

    def read_record[Content](self, record: Record[Content]) -> Content:
        """Like `find_record`, but return the type's empty value in the place of None."""
        return self.find_record(record) or record.kind()

    def check_records(self, *limits: Record[Any]) -> None:
        """Raise `DamagedRecordError` if one of these records exists, and is not of its type."""
        for record in filter(self.has_record, limits):
            try:
                self._parse_record(record)
            except codec.CodecError, FileNotFoundError, IsADirectoryError:
                raise DamagedRecordError(self.locate_record(record)) from None

    def write_record[Content](
        self, record: Record[Content], content: Content, *, flush: bool, draft: str = DRAFT
    ) -> None:
        stored = codec.to_json({record.key: content} if record.key else content)
        _replace(self.locate_record(record), json.dumps(stored).encode(), flush=flush, draft=draft)

    def _parse_record[Content](self, record: Record[Content]) -> Content:
        stored = codec.parse(self.locate_record(record).read_bytes())
        if record.key:
            stored = as_object(stored).get(record.key)
        return codec.convert(stored, record.kind)


class Channel(RecordSet):
    """The persistent state of one channel. Methods raise `OSError`."""

    def __init__(self, root: Path, session: str, scope: str = "") -> None:
        super().__init__(root, session)
        self.scope = scope  # keeps the places of different agents and sources apart
        self.session = session
        self._session_file = self.locate_record(records.SESSION)

    @classmethod
    def of_record(cls, path: Path) -> Channel:
        """Return the channel that has this record. Its session is unknown."""
        channel = cls(path.parent, "")
        channel.directory = path.with_suffix("")
        channel._session_file = channel.locate_record(records.SESSION)
        return channel

    def create(self) -> None:
        make_private(self.directory)

    def find_place(self, place: str) -> Channel:
        """Return the holder of the records that outlast this channel. Without a place, itself."""
        return Channel(self.directory.parent, f"{self.scope}\n{place}") if place else self

    def remove_if_empty(self) -> None:
        """Most channels never store anything, and a producer may use one per message."""
        with contextlib.suppress(OSError):
            self.directory.rmdir()

    def session_id(self) -> str | None:
        """Return the id of the channel's ACP session, if it has one."""
        try:
            return self._session_file.read_bytes().decode(errors="replace")
        except FileNotFoundError:
            return None

    def commit_session_id(self, session_id: str) -> None:
        """Store the id atomically and flush it to disk."""
        _replace(self._session_file, session_id.encode(errors="replace"), flush=True)

    def clear_session(self) -> None:
        """Durably forget the session, and then its records."""
        self.remove_records(*records.OF_SESSION)
        with contextlib.suppress(FileNotFoundError):
            sync_path(self._session_file.parent)

    def remove_records(self, *names: str) -> None:
        for name in names:
            self.locate_record(name).unlink(missing_ok=True)

    def remove_all_records(self) -> None:
        """Remove them by name: an agent without a sandbox can write beside them."""
        self.remove_records(*records.OF_SESSION, *records.OF_CONVERSATION)

    def write_draft(self, data: bytes) -> Path:
        """Write and flush an upload that the caller moves into place at once."""
        draft = self.locate_record(UPLOAD_DRAFT)
        draft.write_bytes(data)
        sync_path(draft)
        return draft


class TurnFiles:
    """The directories of one exec run."""

    def __init__(self, channel: Channel, scratch: Path, token: str) -> None:
        self._channel = channel
        self._input = scratch / f"{token}.in"
        self._output = scratch / f"{token}.out"
        self.refused = (scratch / f"{token}.{records.REFUSED_HOSTS}").absolute()
        self.directories = (channel.directory, self._input, self._output)

    def create(
        self, attachments: list[Attachment], *, transcribed: bool = False
    ) -> dict[bytes, bytes]:
        """Create the directories and return their environment variables. Raises `OSError`."""
        self._channel.create()
        make_private(self._output)
        paths = {b"CORRAL_CHANNEL_DIR": self._channel.directory, b"CORRAL_OUTPUT_DIR": self._output}
        variables = {name: os.fsencode(path) for name, path in paths.items()}
        if attachments:
            written = zip(attachments, write_attachments(self._input, attachments), strict=True)
            variables[b"CORRAL_ATTACHMENTS_DIR"] = os.fsencode(self._input)
            if transcribed:
                names = [path.name for file, path in written if is_audio(file)]
                if names:
                    variables[b"CORRAL_AUDIO_FILES"] = os.fsencode(" ".join(names))
        return variables

    def collect(self, max_bytes: int) -> list[Attachment]:
        """Read the files that the run returned, in name order. Raises `AttachmentError`."""
        try:
            with os.scandir(self._output) as listing:
                entries = sorted(islice(listing, COUNT_MAX + 1), key=lambda entry: entry.name)
            if not all(entry.is_file(follow_symlinks=False) for entry in entries):
                raise AttachmentError("CORRAL_OUTPUT_DIR may contain only regular files")
            if sum(entry.stat().st_size for entry in entries) > max_bytes:
                raise OutputTooLargeError
            return [_read_attachment(Path(entry)) for entry in entries]
        except FileNotFoundError:
            return []
        except OSError as error:
            raise AttachmentError(f"CORRAL_OUTPUT_DIR: {error.strerror}") from error

    def remove(self) -> None:
        remove_tree(self._input)
        remove_tree(self._output)
        self._channel.remove_if_empty()


def write_attachments(directory: Path, attachments: Iterable[Attachment]) -> list[Path]:
    """Write each attachment under a safe, unique form of its name. Raises `OSError`."""
    make_private(directory)
    paths = []
    for attachment in attachments:
        proposed = (directory / name for name in propose_names(attachment))
        path = next(candidate for candidate in proposed if not os.path.lexists(candidate))
        with path.open("xb") as file:  # never through a link that the agent has just made
            file.write(attachment.body)
        paths.append(path)
    return paths


def propose_names(attachment: Attachment) -> Iterator[str]:
    """Yield a safe form of the attachment's name, and then numbered ones without end."""
    name = _file_name(attachment)
    yield name
    for number in count(2):
        yield f"{number}-{name}"


def write_durably(path: Path, data: bytes) -> None:
    """Create or replace a file atomically, and flush it to disk. Raises `OSError`."""
    make_private(path.parent)
    _replace(path, data, flush=True)


def remove_tree(directory: Path) -> None:
    try:
        directory.rmdir()
    except FileNotFoundError:
        pass
    except OSError:
        shutil.rmtree(directory, ignore_errors=True)


def _file_name(attachment: Attachment) -> str:
    """The sender chooses the name, so it must not act as a path, an option or shell syntax."""
    name = sanitise_file_name(attachment.name.rpartition("/")[2])
    name = name.encode()[-NAME_MAX_BYTES:].decode(errors="ignore").lstrip(".-")
    if suffix := _SUFFIXES.get(attachment.kind):
        return (name or "attachment").removesuffix(suffix) + suffix
    if name:
        return name
    return "attachment" + (mimetypes.guess_extension(attachment.media_type) or "")


def _read_attachment(path: Path) -> Attachment:
    media_type, compression = mimetypes.guess_type(path)
    if media_type is None or compression:
        media_type = "application/octet-stream"
    name = os.fsencode(path.name).decode(errors="replace")
    return Attachment("base64", path.read_bytes(), name, media_type)


def make_private(directory: Path) -> None:
    """Like `mkdir -p`, but the parents get mode 0700 too."""
    try:
        directory.mkdir(mode=0o700, exist_ok=True)
    except FileNotFoundError:
        make_private(directory.parent)
        directory.mkdir(mode=0o700, exist_ok=True)


def _replace(path: Path, data: bytes, *, flush: bool, draft: str = DRAFT) -> None:
    temporary = path.with_suffix(f".{draft}")
    temporary.write_bytes(data)
    if flush:
        sync_path(temporary)
    temporary.replace(path)
    if flush:
        sync_path(path.parent)
