"""The checks of `tamq doctor`: from the registry and the socket to sessions and messages."""

import os
import pwd
import stat
from collections.abc import Callable, Mapping
from typing import Any, Final

from corral.core.diagnosis import findings
from corral.core.errors import CorralError
from corral.core.settings import load
from corral.core.text import printable
from corral.tamq.agents.setup import find_wide_rules
from corral.tamq.cli.connect import Target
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


def run(place: Target) -> list[Finding]:
    """Run the checks in order. Stop early if the service does not respond."""
    results = []
    for name, check in _CHECKS.items():
        try:
            result = check(place)
        except CorralError as error:
            result = findings.fault(name, error.code, error.message, error.hint)
        if isinstance(result, str):
            result = findings.ok(name, result)
        results.append(_as_dict(result))
        if name == "service" and not results[-1]["ok"]:
            break
    return results


def _as_dict(finding: findings.Finding) -> Finding:
    fields = {
        "check": finding.check,
        "ok": finding.level is not findings.Level.FAULT,
        "level": finding.level,
        "text": printable(f"{finding.text} ({finding.hint})" if finding.hint else finding.text),
    }
    if finding.level is not findings.Level.OK:
        fields["code"] = finding.code
    return fields


def _check_registry(_: Target) -> str:
    registry = Registry(load(TamqSettings).gita_repos)
    registry.refresh()
    names = registry.names()
    if not names:
        raise FindingError(f"{registry.path} has no repositories", hint="run 'gita add PATH'")
    return f"{len(names)} repositories in {registry.path}"


def _check_approvals(place: Target) -> str | findings.Finding:
    """Find rules that let an agent send any file. This is the first check as the socket's owner."""
    caller = os.geteuid()
    place.become_owner()
    environment: Mapping[str, str] = os.environ
    if os.geteuid() != caller:
        environment = {"HOME": pwd.getpwuid(os.geteuid()).pw_dir}
    rules = list(find_wide_rules(environment))
    if not rules:
        return "'tamq setup' has left no rule that approves 'cowboy reply'"
    places = "; ".join(f"{rule.path} has {rule.text}" for rule in rules)
    commands = " and ".join(f"'tamq setup {rule.agent} --write'" for rule in rules)
    return findings.warning(
        "approvals",
        "reply_rule_wide",
        f"an agent can send any file with 'cowboy reply --file' without asking: {places}",
        f"to remove that, quit the agent and run {commands} as its user",
    )


def _check_socket(place: Target) -> str:
    path = place.path
    try:
        mode = path.lstat().st_mode
    except OSError as error:
        raise FindingError(f"{path}: {error.strerror}", hint="run 'tamq serve'") from None
    if not stat.S_ISSOCK(mode):
        raise FindingError(f"{path} is not a socket", hint="remove it, then run 'tamq serve'")
    bits = stat.S_IMODE(mode)
    if bits != 0o600:
        raise FindingError(f"{path} has mode {bits:04o}, not 0600", hint="restart TAMQ")
    return f"{path}, mode 0600"


def _check_service(place: Target) -> str:
    pong = place.ask({"op": "ping"})
    frames.check_peer(pong)
    return f"TAMQ {pong['instance']} speaks protocol {pong['protocol']}"


def _check_send(place: Target) -> str:
    place.ask({"op": "probe"})
    return "a test message was committed and removed"


def _check_sessions(place: Target) -> str | findings.Finding:
    sessions = place.endpoints()
    if not sessions:
        raise FindingError("no live session", hint="use 'tamq run' or 'tamq attach'")
    blocked = [session for session in sessions if _is_blocked(session)]
    if blocked:
        shown = [
            f"{endpoint['endpoint_id']} is {endpoint['ready']} ({endpoint['ready_reason']}), with "
            f"{endpoint['open_messages']} open and the next deferred for "
            f"{endpoint['deferred_s']} s"
            for endpoint in blocked[:SESSIONS_SHOWN_MAX]
        ]
        raise FindingError("; ".join(shown), hint=f"run 'tamq screen {blocked[0]['endpoint_id']}'")
    for session in sessions:
        codex = session["profile"] == profiles.CODEX.name
        if codex and detect.outlives_terminal(session["terminal"]["process"]["pid"]):
            text = f"{session['endpoint_id']}: {detect.CODEX_DAEMON_WARNING}"
            return findings.warning("sessions", "codex_daemon", text, detect.CODEX_DAEMON_HINT)
    return f"{len(sessions)} live"


def _is_blocked(session: Mapping[str, Any]) -> bool:
    """A working agent will become ready by itself, so it counts only after a long wait."""
    needs_person = session["ready"] != "ready" and session["ready_reason"] != "working"
    return bool(session.get("overdue") or (needs_person and session["open_messages"]))


def _check_failed(place: Target) -> str:
    failed = place.ask({"op": "history", "state": "failed", "limit": PAGE_MAX})
    if count := len(failed["messages"]):
        more = "at least " if failed["cursor"] else ""
        raise FindingError(
            f"{more}{count} failed; the newest is {failed['messages'][0]['message_id']}",
            hint="'tamq message ID' shows why, and 'tamq retry ID' queues it again",
        )
    return "none failed"


def _check_orphans(place: Target) -> str:
    """Find messages whose session ended. They stay pending until they are rebound."""
    cursor = None
    orphans = []
    for _ in range(WAITING_PAGES_MAX):
        page = place.ask({"op": "history", "state": "pending", "limit": PAGE_MAX, "cursor": cursor})
        orphans += [
            message for message in page["messages"] if message["waiting_reason"] == ENDPOINT_GONE
        ]
        cursor = page["cursor"]
        if cursor is None:
            break
    if orphans:
        newest = orphans[0]
        raise FindingError(
            f"{len(orphans)} pending for a session that has ended; the newest, to "
            f"{newest['target_repo']}, since {newest['waiting_since']}",
            hint=f"start a new session, then run 'tamq rebind {newest['message_id']} --why …'; "
            "'tamq history --state pending' lists the others",
        )
    return "none for a session that has ended"


_CHECKS: Final[Mapping[str, Callable[[Target], str | findings.Finding]]] = {
    "registry": _check_registry,
    "approvals": _check_approvals,
    "socket": _check_socket,
    "service": _check_service,
    "send": _check_send,
    "sessions": _check_sessions,
    "messages": _check_failed,
    "waiting": _check_orphans,
}
