"""What a clone lacked and got when it was made. The record is outside the agent's sandbox."""

import contextlib
import json
from dataclasses import asdict, dataclass, field
from pathlib import Path

from corral.core.shapes import as_list
from corral.runner.storage.directories import write_durably


@dataclass(frozen=True)
class Manifest:
    """`note` is for the model. `copied` has each ignored file's text, which replies must not.

    `plain_words` are values of those files that the project's base had before the agent began.
    """

    note: str = ""
    copied: dict[str, str] = field(default_factory=dict, repr=False)
    plain_words: list[str] = field(default_factory=list, repr=False)
    base: str = ""  # for pull requests: the remote's branch from which the clone started
    session: str = ""  # of the conversation, whose logins reach the remote


def write_manifest(checkout: Path, manifest: Manifest) -> None:
    """Call this before the clone gets its name. Raises `OSError`."""
    if manifest.note or manifest.copied or manifest.base or manifest.session:
        write_durably(_locate(checkout), json.dumps(asdict(manifest)).encode())
    else:
        remove_manifest(checkout)


def read_manifest(checkout: Path) -> Manifest:
    """Raises `OSError`."""
    with contextlib.suppress(FileNotFoundError, ValueError):
        match json.loads(_locate(checkout).read_bytes()):
            case {"note": str(note), "copied": dict(copied), **rest}:
                base = str(rest.get("base", ""))
                session = str(rest.get("session", ""))
                return Manifest(note, copied, as_list(rest.get("plain_words")), base, session)
    return Manifest()


def remove_manifest(checkout: Path) -> None:
    _locate(checkout).unlink(missing_ok=True)


def _locate(checkout: Path) -> Path:
    return checkout.parent / ".manifests" / checkout.name
