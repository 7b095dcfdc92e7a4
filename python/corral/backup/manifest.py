"""A backup's `manifest.json` and its checksum. They are written last and mark it as complete."""

import hashlib
import os
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Final, Literal

from pydantic import BaseModel, ConfigDict, Field, ValidationError

from corral.core.errors import StorageError
from corral.core.files import sync_folder
from corral.core.text import printable

FILE: Final = "manifest.json"
DIGEST: Final = "manifest.json.sha256"  # as sha256sum writes it
CHUNK_BYTES: Final = 1024 * 1024
MISSING_NAMED_MAX: Final = 20

Name = Annotated[str, Field(pattern=r"^[a-z0-9][a-z0-9_-]{0,99}/[A-Za-z0-9][A-Za-z0-9._-]{0,199}$")]
Mode = Annotated[str, Field(pattern=r"^[0-7]{4}$")]


class Described(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True)


class Owner(Described):
    """Stored by name, because numeric ids differ between hosts."""

    user: str
    group: str
    mode: Mode


class File(Owner):
    """The size and checksum of a copy, with the owner and mode to restore."""

    bytes: int = Field(ge=0)
    sha256: str = Field(pattern=r"^[0-9a-f]{64}$")


class Taken(Described):
    """When a part was copied."""

    part: str
    at: str


class Missing(Described):
    """An unreadable file, or folder's content. A relative path is below the deployment."""

    path: str
    reason: str


class Manifest(Described):
    """`one_moment`: the copies of the gateway, Redis and cowboy are consistent."""

    format: Literal[1] = 1
    corral: str
    host: str
    began: str
    ended: str
    one_moment: bool
    taken: list[Taken]
    folders: dict[str, list[Owner]]
    files: dict[Name, File]
    missing: list[Missing] = []

    def describe_missing(self) -> list[str]:
        """Return lines for a terminal."""
        named = self.missing[:MISSING_NAMED_MAX]
        lines = [
            printable(f"missing from the backup: {item.path}: {item.reason}") for item in named
        ]
        if rest := len(self.missing) - len(named):
            lines.append(f"missing from the backup: {rest} more, which {FILE} names")
        return lines


def now() -> str:
    return datetime.now(UTC).isoformat(timespec="milliseconds")


def write(folder: Path, manifest: Manifest) -> None:
    """Write the manifest atomically and durably."""
    text = manifest.model_dump_json(indent=1).encode() + b"\n"
    digest = f"{hashlib.sha256(text).hexdigest()}  {FILE}\n".encode()
    for name, content in ((DIGEST, digest), (FILE, text)):
        partial = folder / f".{name}.partial"
        with partial.open("xb") as file:
            file.write(content)
            file.flush()
            os.fsync(file.fileno())
        partial.replace(folder / name)
    sync_folder(folder)


def read(folder: Path) -> Manifest:
    """Raises `StorageError` if the manifest is missing or damaged."""
    try:
        text = (folder / FILE).read_bytes()
        digest = (folder / DIGEST).read_text(encoding="ascii")
    except FileNotFoundError as error:
        raise StorageError(
            f"{folder}: there is no {Path(str(error.filename)).name}",
            hint="the backup is incomplete; use another one",
        ) from None
    except (OSError, ValueError) as error:
        raise StorageError(f"{folder}: {FILE} cannot be read: {type(error).__name__}") from error
    if digest.split() != [hashlib.sha256(text).hexdigest(), FILE]:
        raise _damage_error(folder / FILE, "its SHA-256 does not match")
    try:
        return Manifest.model_validate_json(text)
    except ValidationError as error:
        first = error.errors(include_url=False, include_input=False)[0]
        where = ".".join(str(key) for key in first["loc"])
        raise StorageError(
            f"{folder / FILE}: {where}: {first['msg']}", hint="use the release that created it"
        ) from None


def verify(folder: Path, manifest: Manifest) -> None:
    """Check every file. Raises `StorageError` for the first damaged one."""
    for name, file in manifest.files.items():
        path = folder / name
        try:
            size, digest = measure_file(path)
        except OSError as error:
            raise _damage_error(path, error.strerror or type(error).__name__) from error
        if size != file.bytes:
            raise _damage_error(path, f"it has {size} bytes, and had {file.bytes}")
        if digest != file.sha256:
            raise _damage_error(path, "its SHA-256 does not match")


def measure_file(path: Path) -> tuple[int, str]:
    """Size and SHA-256."""
    with path.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256")
        return file.tell(), digest.hexdigest()


def _damage_error(path: Path, problem: str) -> StorageError:
    return StorageError(
        f"{path} is damaged: {problem}",
        hint="nothing was restored; use another backup",
        ids={"path": str(path)},
    )
