"""Explain a deployment's settings when they are new, and keep later starts short."""

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Self

from corral.core import files
from corral.core.errors import CorralError
from corral.local.notes import print_note
from corral.local.servers.redis import write_private

RECORD_FILE: Final = "briefing.json"


@dataclass(frozen=True)
class Briefing:
    """The explanations of the last start and of this one, by their titles."""

    last: dict[str, Any] = field(default_factory=dict)
    current: dict[str, list[str]] = field(default_factory=dict)

    @classmethod
    def read(cls, directory: Path) -> Self:
        with suppress(CorralError):
            return cls(files.read_config(directory / RECORD_FILE))
        return cls()

    def explain(self, title: str, details: Sequence[str], warnings: Sequence[str]) -> None:
        """Print the warnings at every start, and the details only if they have changed."""
        self.current[title] = list(details)
        if self.last.get(title) != self.current[title]:
            print_note(title, *details, *warnings)
        elif warnings:
            print_note(title, *warnings)

    def store(self, directory: Path) -> None:
        if self.current != self.last:
            write_private(directory / RECORD_FILE, json.dumps(self.current))
