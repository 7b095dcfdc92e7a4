"""Remove requests from "needs attention".

The bridge records that for an ambiguous or dead job. Any other request goes into a file, with its
state: it needs attention again if that changes. The file also has each request's task, by which the
next service knows the request when the first is unavailable.
"""

import json
import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from corral.core.errors import StorageError
from corral.overview.tracing import BRIDGE, TAMQ

NAME: Final = "dismissed.json"
KEPT_MAX: Final = 500  # per service; a query carries them all

TASKS: Final = "tasks"
ISSUES: Final = "issues"  # they need attention for weeks, so other requests must not displace them

Dismissed = dict[str, list[str]]  # the keys of `Query.dismissed`, by service, `TASKS` or `ISSUES`


def locate_file(directories: Sequence[Path], variables: Mapping[str, str]) -> Path:
    """Beside a `corral up`, or else in the state directory of the host or the user."""
    if directories:
        return directories[0] / NAME
    if os.geteuid() == 0 and "XDG_STATE_HOME" not in variables:
        return Path("/var/lib/corral") / NAME
    return Path(variables.get("XDG_STATE_HOME") or Path.home() / ".local/state", "corral", NAME)


def read_dismissed(file: Path | None) -> Dismissed:
    """A missing or damaged file hides nothing."""
    try:
        stored = json.loads(file.read_bytes()) if file else {}
        return {service: [str(key) for key in keys] for service, keys in stored.items()}
    except OSError, ValueError, AttributeError, TypeError:
        return {}


def list_keys(dismissed: Dismissed, service: str) -> list[str]:
    """Return the keys that can match a service's requests."""
    shared = {BRIDGE: (TASKS, ISSUES), TAMQ: ()}.get(service, (TASKS,))
    return [key for name in (service, *shared) for key in dismissed.get(name, ())]


def add_dismissed(file: Path, messages: Sequence[Mapping[str, Any]]) -> None:
    """`messages` are rows of `corral messages`. Raises `StorageError`."""
    dismissed = read_dismissed(file)
    for message in messages:
        state = message["state"]
        keys = [(message["service"], f"{message['id']} {state}")]
        if issue := message["issue"]:
            keys.append((ISSUES, f"{issue['task_id']} {issue['state']}"))
        if task_id := message["task_id"]:  # the services may name the same ending differently
            keys.append((TASKS, f"{task_id} {state}" if message["open"] else task_id))
        for name, key in keys:
            dismissed[name] = [*dismissed.get(name, ()), key][-KEPT_MAX:]
    temporary = file.with_suffix(f".{os.getpid()}")
    try:
        file.parent.mkdir(parents=True, exist_ok=True)
        temporary.write_text(json.dumps(dismissed), encoding="utf-8")
        temporary.replace(file)
    except OSError as error:
        raise StorageError(f"cannot write {file}: {error.strerror}") from error
