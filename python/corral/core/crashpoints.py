"""Named places at which the crash tests kill the process.

A module registers its points at import, and calls `crashpoint` after each commit and around each
external effect. The call does nothing unless the process is armed.

Only the crash tests' launcher calls `arm`. This module reads no environment variable, file or
argument, so a packaged service cannot be armed.
"""

import os
import signal
import threading
from collections.abc import Callable, Mapping

_registry: dict[str, str] = {}


class _Armed:
    """On each pass of an armed process: count, call the observer, and kill at the n-th."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.kill_at: dict[str, int] = {}
        self.passes: dict[str, int] = {}
        self.observer: Callable[[str], None] | None = None

    def record_pass(self, name: str) -> None:
        if name not in _registry:
            raise LookupError(f"crash point {name!r} was passed but never registered")
        with self.lock:
            count = self.passes.get(name, 0) + 1
            self.passes[name] = count
            observer = self.observer
        if observer is not None:
            observer(name)
        if self.kill_at.get(name) == count:
            os.kill(os.getpid(), signal.SIGKILL)


_armed: _Armed | None = None


def register(name: str, doc: str) -> str:
    """Register a point and return its name. Raises `ValueError` if it has another description."""
    existing = _registry.setdefault(name, doc)
    if existing != doc:
        raise ValueError(f"crash point {name!r} is registered twice: {existing!r} and {doc!r}")
    return name


def crashpoint(name: str) -> None:
    """Pass a crash point. Does nothing unless a test has armed this process."""
    if _armed is not None:
        _armed.record_pass(name)


def arm(name: str, nth: int = 1) -> None:
    """Kill this process (SIGKILL) at its `nth` pass of `name`, counted from the first arming.

    For the test launcher only. The point may be registered later; several points may be armed.
    """
    if nth < 1:
        raise ValueError(f"nth must be at least 1, not {nth}")
    _ensure_armed().kill_at[name] = nth


def set_observer(observer: Callable[[str], None] | None) -> None:
    """Call `observer(name)` at every pass, in the passing thread and before any kill."""
    _ensure_armed().observer = observer


def disarm() -> None:
    """Reset the arming, observer and counts, for tests that arm their own process."""
    global _armed  # noqa: PLW0603  an unarmed pass costs only one None check
    _armed = None


def registered() -> dict[str, str]:
    """Return the description of every registered point, by name."""
    return dict(sorted(_registry.items()))


def passes() -> Mapping[str, int]:
    """Return how often each point was passed since arming. Empty if the process is not armed."""
    armed = _armed
    if armed is None:
        return {}
    with armed.lock:
        return dict(armed.passes)


def _ensure_armed() -> _Armed:
    global _armed  # noqa: PLW0603
    if _armed is None:
        _armed = _Armed()
    return _armed
