"""Open a terminal from a session's registered address and profile."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from corral.core.errors import UsageError
from corral.tamq.terminal import address, open_terminal, process, profiles
from corral.tamq.terminal.base import Terminal


class Sessions:
    """Opens terminals with the built-in profiles and those of the operator's file."""

    def __init__(self, file: Path | None) -> None:
        self.profiles = dict(profiles.BUILT_IN) if file is None else profiles.load(file)

    def check(self, fields: Mapping[str, Any], profile: str) -> dict[str, Any]:
        """Return the address to store. Raise `UsageError` for an invalid address or profile.

        The boot id is replaced with ours. In a container, a hardened service can see the host's id
        while the session sees the container's.
        """
        parsed = address.with_boot_id(address.parse(fields), process.boot_id())
        self.profile(profile)
        return address.as_dict(parsed)

    def open(self, fields: Mapping[str, Any], profile: str) -> Terminal:
        """Open the terminal. Raises `UsageError` like `check`."""
        return open_terminal(address.parse(fields), self.profile(profile))

    def profile(self, name: str) -> profiles.Profile:
        """Return the named profile, or raise `UsageError`."""
        if name not in self.profiles:
            raise UsageError(
                f"profile: there is no {name!r}", hint=f"one of {', '.join(sorted(self.profiles))}"
            )
        return self.profiles[name]
