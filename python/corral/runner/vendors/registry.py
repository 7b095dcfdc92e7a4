"""Find an agent's vendor, or ask them all."""

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final

from corral.runner.vendors.claude import Claude
from corral.runner.vendors.codex import Codex
from corral.runner.vendors.default import Mark, SharedCommand, Vendor
from corral.runner.vendors.gemini import Gemini
from corral.runner.vendors.opencode import Opencode

VENDORS: Final[tuple[Vendor, ...]] = (Claude(), Codex(), Gemini(), Opencode())

_COMMAND: Final = re.compile(r"(?P<sign>[/$]) ?(?P<name>\S+) ?(?P<arguments>.*)")


def find_vendor(name: str, version: str = "") -> Vendor:
    """Return a new object for one process of the agent that gives this name."""
    for vendor in VENDORS:
        if vendor.keyword in name.lower():
            return type(vendor)(name, version)
    return Vendor(name, version)


def find_handoff_program(command: Sequence[str]) -> tuple[Vendor, tuple[str, ...]] | None:
    """Return the vendor of an adapter with a hand-off, and its command without its arguments."""
    for position, word in enumerate(command, 1):
        for vendor in VENDORS:
            if vendor.session_root and _names_program(word, vendor):
                return vendor, tuple(command[:position])
    return None


def find_command_vendor(command: Sequence[str]) -> Vendor:
    """Return the vendor whose program a command names, or the default one."""
    for word in command:
        for vendor in VENDORS:
            if _names_program(word, vendor):
                return vendor
    return Vendor()


def _names_program(word: str, vendor: Vendor) -> bool:
    """Whether a word is a path or a package with the vendor's program, and no assignment."""
    names = {part.partition("@")[0] for part in word.split("/")}
    return vendor.program in names and "=" not in word


def is_shared_command(text: str, vendor: Vendor, *, may_be_sentence: bool = False) -> bool:
    """Whether the agent could take the text for a command that affects all its conversations.

    This reads more loosely than any one agent does. An unknown agent may be any vendor's.
    """
    match = _COMMAND.fullmatch(" ".join(text.replace("\ufeff", " ").lower().split()))
    if match is None:
        return False
    command = _find_shared_command(match["sign"] + match["name"], vendor)
    if command is None:
        return False
    arguments = match["arguments"]
    if may_be_sentence:
        return command.changes is not None and bool(re.fullmatch(command.changes, arguments))
    return command.reads is None or not re.fullmatch(command.reads, arguments)


def _find_shared_command(name: str, vendor: Vendor) -> SharedCommand | None:
    candidates = (vendor,) if vendor.keyword else VENDORS
    for candidate in candidates:
        for command in candidate.shared_commands:
            if re.fullmatch(command.names, name):
                return command
    return None


def has_mark(item: Mapping[str, Any], mark: Mark) -> bool:
    return any(mark in vendor.find_marks(item) for vendor in VENDORS)
