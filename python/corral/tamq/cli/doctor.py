"""The checks of `tamq doctor`: registry, socket, service, send path, sessions and messages."""

import stat
from collections.abc import Callable, Mapping
from typing import Any, Final

from corral.core import findings
from corral.core.errors import CorralError
from corral.core.settings import load
from corral.core.text import printable
from corral.tamq.cli.connect import Place
from corral.tamq.domain import ENDPOINT_GONE
from corral.tamq.protocol import frames
from corral.tamq.protocol.requests import PAGE_MAX
from corral.tamq.registry import Registry
from corral.tamq.settings import TamqSettings
from corral.tamq.terminal import detect, profiles

WAITING_PAGES_MAX: Final = 50  # each page scans up to 10,000 messages
SESSIONS_SHOWN_MAX: Final = 5

Finding = dict[str, Any]  # a `findings.Finding` as this command's JSON


class FindingError(CorralError):
    """A check failed."""

    code = "unhealthy"


def run(place: Place) -> list[Finding]:
    """Run the checks in order. Stop early if the service does not respond."""
    found = []
    for name, check in _CHECKS.items():
        try:
            result = check(place)
        except CorralError as error:
            result = findings.fault(name, error.code, error.message, error.hint)
        found.append(_as_dict(findings.ok(name, result) if isinstance(result, str) else result))
        if name == "service" and not found[-1]["ok"]:
            break
    return found


def _as_dict(finding: findings.Finding) -> Finding:
    fields = {
        "check": finding.check,
        "ok": finding.level is not findings.Level.FAULT,
        "level": finding.level,
        "text": printable(f"{finding.text} ({finding.hint})" if finding.hint else finding.text),
    }
    return fields if finding.level is findings.Level.OK else fields | {"code": finding.code}


def _registry(_: Place) -> str:
    registry = Registry(load(TamqSettings).gita_repos)
    registry.refresh()
    names = registry.names()
    if not names:
        raise FindingError(f"{registry.path} has no repositories", hint="run 'gita add PATH'")
    return f"{len(names)} repositories in {registry.path}"


def _socket(place: Place) -> str:
    path = place.path
    try:
        mode = path.lstat().st_mode
    except OSError as error:
        raise FindingError(f"{path}: {error.strerror}", hint="run 'tamq serve'") from None
    if not stat.S_ISSOCK(mode):
        raise FindingError(f"{path} is not a socket", hint="remove it, then run 'tamq serve'")
    if (bits := stat.S_IMODE(mode)) != 0o600:
        raise FindingError(f"{path} has mode {bits:04o}, not 0600", hint="restart TAMQ")
    return f"{path}, mode 0600"


def _service(place: Place) -> str:
    pong = place.ask({"op": "ping"})
    frames.check_peer(pong)
    return f"TAMQ {pong['instance']} speaks protocol {pong['protocol']}"


def _send(place: Place) -> str | findings.Finding:
    if frames.SEND_PROBE not in place.ask({"op": "ping"})["capabilities"]:
        text = "not checked: the running TAMQ is an older release"
        return findings.warning("send", "not_checked", text, "restart TAMQ")
    place.ask({"op": "probe"})
    return "a test message was committed and removed"


def _sessions(place: Place) -> str | findings.Finding:
    sessions = place.endpoints()
    if not sessions:
        raise FindingError("no live session", hint="use 'tamq run' or 'tamq attach'")
    if blocked := [one for one in sessions if _is_blocked(one)]:
        shown = [
            f"{one['endpoint_id']} is {one['ready']} ({one['ready_reason']}), with "
            f"{one['open_messages']} open and the next deferred for {one.get('deferred_s', '?')} s"
            for one in blocked[:SESSIONS_SHOWN_MAX]
        ]
        raise FindingError("; ".join(shown), hint=f"run 'tamq screen {blocked[0]['endpoint_id']}'")
    for one in sessions:
        codex = one["profile"] == profiles.CODEX.name
        if codex and detect.outlives_terminal(one["terminal"]["process"]["pid"]):
            text = f"{one['endpoint_id']}: {detect.CODEX_DAEMON_WARNING}"
            return findings.warning("sessions", "codex_daemon", text, detect.CODEX_DAEMON_HINT)
    return f"{len(sessions)} live"


def _is_blocked(session: Mapping[str, Any]) -> bool:
    """A working agent will become ready by itself, so it counts only after a long wait."""
    needs_person = session["ready"] != "ready" and session["ready_reason"] != "working"
    return bool(session.get("overdue") or (needs_person and session["open_messages"]))


def _messages(place: Place) -> str:
    failed = place.ask({"op": "history", "state": "failed", "limit": PAGE_MAX})
    if count := len(failed["messages"]):
        more = "at least " if failed["cursor"] else ""
        raise FindingError(
            f"{more}{count} failed; the newest is {failed['messages'][0]['message_id']}",
            hint="'tamq message ID' shows why, and 'tamq retry ID' queues it again",
        )
    return "none failed"


def _waiting(place: Place) -> str:
    """Find messages whose session ended. They stay pending until they are rebound."""
    cursor, found = None, []
    for _ in range(WAITING_PAGES_MAX):
        page = place.ask({"op": "history", "state": "pending", "limit": PAGE_MAX, "cursor": cursor})
        found += [one for one in page["messages"] if one["waiting_reason"] == ENDPOINT_GONE]
        cursor = page["cursor"]
        if cursor is None:
            break
    if found:
        newest = found[0]
        raise FindingError(
            f"{len(found)} pending for a session that has ended; the newest, to "
            f"{newest['target_repo']}, since {newest['waiting_since']}",
            hint=f"start a new session, then run 'tamq rebind {newest['message_id']} --why …'; "
            "'tamq history --state pending' lists the others",
        )
    return "none for a session that has ended"


_CHECKS: Final[Mapping[str, Callable[[Place], str | findings.Finding]]] = {
    "registry": _registry,
    "socket": _socket,
    "service": _service,
    "send": _send,
    "sessions": _sessions,
    "messages": _messages,
    "waiting": _waiting,
}
