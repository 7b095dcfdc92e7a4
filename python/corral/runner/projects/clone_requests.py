"""The request for a clone, and its refusal. Only a runner that clones loads `cloning`."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from corral.runner.projects.git import CommandError
from corral.runner.protocol.forge_route import ForgeRoute


class CloneRequest(NamedTuple):
    """`is_replacement` says that the conversation may have pushed from an earlier clone."""

    project: Mapping[str, Any]
    checkout: Path
    branch: str
    is_replacement: bool = False
    forge: ForgeRoute | None = None
    session: str = ""


class SourceError(CommandError):
    """The source cannot be cloned, for a `reason` that the sender may see."""

    def __init__(self, reason: str, cause: str = "") -> None:
        super().__init__(cause or reason)
        self.reason = reason
