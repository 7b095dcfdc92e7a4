"""Compare an agent's modes. A name counts only within its vendor: two of them have an `auto`."""

from collections.abc import Mapping

from corral.runner.vendors.default import Freedom, Vendor
from corral.runner.vendors.registry import VENDORS


def find_freedom(mode: str, vendor: Vendor) -> Freedom | None:
    """Return the most that the mode may allow, if that is known."""
    return max((table[mode] for table in _list_tables(vendor) if mode in table), default=None)


def is_read_only(mode: str) -> bool:
    """The names of these modes mean the same for every agent."""
    return find_freedom(mode, Vendor()) is Freedom.READS


def is_as_strict(mode: str, other: str, vendor: Vendor) -> bool:
    """Whether `mode` is known to allow no more than `other`."""
    if mode == other or is_read_only(mode):
        return True
    tables = [table for table in _list_tables(vendor) if mode in table and other in table]
    return bool(tables) and all(table[mode] <= table[other] for table in tables)


def is_within(mode: str, limit: str, vendor: Vendor) -> bool:
    """Whether the vendor's `mode` is known to allow no more than any agent's mode `limit`."""
    limits = [table[limit] for table in _list_tables(Vendor()) if limit in table]
    freedom = find_freedom(mode, vendor)
    if freedom is None or not limits:
        return mode == limit or is_read_only(mode)
    return freedom <= min(limits)


def _list_tables(vendor: Vendor) -> list[Mapping[str, Freedom]]:
    """A wrapper can hide an agent's name, so an unknown agent may be any vendor's."""
    if vendor.keyword:
        return [vendor.mode_freedom]
    return [candidate.mode_freedom for candidate in VENDORS]
