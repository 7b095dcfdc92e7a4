"""Filter the runner's environment for its runs (the setting `runs_inherit`).

A unit's PATH, environment files and credentials are meant for the runs. The runner's own settings
and systemd's service variables are not.
"""

from collections.abc import Mapping

_PREFIXES = ("COWBOY_", "CORRAL_", "LISTEN_", "MEMORY_PRESSURE_", "WATCHDOG_")
_NAMES = frozenset({
    "FDSTORE",
    "INVOCATION_ID",
    "JOURNAL_STREAM",
    "MAINPID",
    "MANAGERPID",
    "NOTIFY_SOCKET",
    "SYSTEMD_EXEC_PID",
    "TRACEPARENT",
})  # fmt: skip


def for_runs(environ: Mapping[str, str]) -> dict[str, str]:
    """Return the variables that runs inherit."""
    return {
        name: value
        for name, value in environ.items()
        if name not in _NAMES and not name.startswith(_PREFIXES)
    }
