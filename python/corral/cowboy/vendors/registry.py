"""Find an agent's vendor, or ask them all."""

from collections.abc import Mapping
from typing import Any, Final

from corral.cowboy.vendors.claude import Claude
from corral.cowboy.vendors.codex import Codex
from corral.cowboy.vendors.default import Mark, Vendor
from corral.cowboy.vendors.gemini import Gemini
from corral.cowboy.vendors.opencode import Opencode

VENDORS: Final[tuple[Vendor, ...]] = (Claude(), Codex(), Gemini(), Opencode())


def find_vendor(name: str, version: str = "") -> Vendor:
    """Return a new object for one process of the agent that gives this name."""
    kinds = (type(vendor) for vendor in VENDORS if vendor.keyword in name.lower())
    return next(kinds, Vendor)(name, version)


def has_mark(item: Mapping[str, Any], mark: Mark) -> bool:
    return any(mark in vendor.find_marks(item) for vendor in VENDORS)
