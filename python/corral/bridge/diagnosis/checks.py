"""The checks of the doctor and the alerts: pure functions from collected facts to findings."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from corral.core.diagnosis.findings import Finding, fault, ok, warning
from corral.core.diagnosis.health import advise_on_unresolved
from corral.core.errors import CorralError

if TYPE_CHECKING:
    from corral.bridge.a2a.card_checks import Examination

NO_PING: Final = "m_unrecognized"
CLOCK_OFF_MAX_S: Final = 60.0
COMMIT_TIMEOUT_S: Final = 10.0
QUEUE_WARN_SHARE: Final = 0.8
WAITING_S: Final = 60.0  # report a due job that stays unclaimed for this long


# ---- the ledger -----------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class LedgerFacts:
    """`error` is set if the query failed. `clock_off_s` is our clock minus the database's."""

    error: CorralError | None = None
    writable: bool = True
    clock_off_s: float = 0.0
    workers_alive: int = 0
    pooled: bool = False
    open_jobs: int = 0
    fullest_room: int = 0
    oldest_s: float = 0.0
    waiting: int = 0
    ambiguous: int = 0
    dead: int = 0
    wedged_txn: str | None = None
    rooms: Sequence[tuple[str, str]] = ()  # room and agent
    commit_stalled: bool = False
    primaries: Sequence[str] = ()  # of a URL with several hosts
    late_skips: Sequence[tuple[str, ...]] = ()  # agent, task and reason, of the last day
    latest_unresolved: str = "JOB"


def check_ledger(facts: LedgerFacts, *, room_capacity: int, capacity: int) -> Iterator[Finding]:
    if facts.error is not None:
        code = {
            "ledger_unavailable": "database_unreachable",
            "foreign_database": "schema_wrong",
        }.get(facts.error.code, facts.error.code)
        yield fault("database", code, facts.error.message, facts.error.hint)
        return
    if len(facts.primaries) > 1:
        text = f"several PostgreSQL hosts accept writes: {', '.join(facts.primaries)}"
        hint = "stop the one without a2a-bridge in pg_stat_activity, and rebuild it as a standby"
        yield fault("database", "split_brain", text, hint)
    elif facts.commit_stalled:
        text = f"a test commit did not finish within {COMMIT_TIMEOUT_S:.0f} s"
        hint = "start the standby that synchronous_standby_names requires, or check the disk"
        yield fault("database", "commit_stalled", text, hint)
    elif facts.writable:
        yield ok("database", "reachable, writable, and its schema is current")
    else:
        hint = "connect to the primary, or turn off default_transaction_read_only"
        yield fault("database", "database_read_only", "the database is read-only", hint)
    yield from _check_clock(facts.clock_off_s)
    yield from _check_workers(facts)
    yield from _check_queue(facts, room_capacity, capacity)
    yield from _check_transactions(facts)
    for agent, task_id, why in facts.late_skips:
        text = f"late output of {agent} was not posted ({why}); the latest is task {task_id}"
        hint = f"corral trace {task_id}"
        if why.startswith("issue_owner"):
            text = f"a label has started nothing for {agent} ({why}); the latest is on {task_id}"
            hint = "set issue_owner to a person with a direct chat, and add the label anew"
        yield warning("late output", "late_output_skipped", text, hint)
    if facts.ambiguous or facts.dead:
        text = f"{facts.ambiguous} jobs ended ambiguous and {facts.dead} dead, and are not resolved"
        hint = advise_on_unresolved(facts.latest_unresolved)
        yield warning("outcomes", "jobs_unresolved", text, hint)


def check_access(unset: Sequence[str], server_name: str) -> Iterator[Finding]:
    """`unset` names the access settings that the operator has not chosen."""
    if "allowed_senders" in unset:
        yield ok("access", f"limited to users of {server_name}, unless an agent lists others")
    else:
        yield ok("access", "set by allowed_senders")


def _check_clock(off_s: float) -> Iterator[Finding]:
    if abs(off_s) > CLOCK_OFF_MAX_S:
        side = "ahead of" if off_s > 0 else "behind"
        text = f"this machine's clock is {abs(off_s):.0f} s {side} the database's"
        hint = "synchronise the clocks; jobs use the database's clock and are not affected"
        yield fault("clock", "clock_off", text, hint)
    else:
        yield ok("clock", f"within {CLOCK_OFF_MAX_S:.0f} s of the database's")


def _check_workers(facts: LedgerFacts) -> Iterator[Finding]:
    if not facts.workers_alive and not facts.pooled:
        text = "no worker has a session with the database"
        hint = "start it with a2a-bridge run; if it is running, see its log and GET /readyz"
        yield fault("worker", "worker_dead", text, hint)
    elif facts.waiting:
        text = f"{facts.waiting} jobs have been due for over {WAITING_S:.0f} s, and are unclaimed"
        hint = "check the agents' tokens, as_token and the concurrency setting"
        yield fault("worker", "jobs_waiting", text, hint)
    else:
        yield ok("worker", f"{facts.workers_alive} running; no job is overdue")


def _check_queue(facts: LedgerFacts, room_capacity: int, capacity: int) -> Iterator[Finding]:
    text = f"{facts.open_jobs} of {capacity} open jobs, {facts.fullest_room} of {room_capacity} in "
    text += f"the fullest room, the oldest {facts.oldest_s:.0f} s old"
    hint = "look for a slow agent with a2a-bridge jobs list; a full queue rejects requests"
    if facts.open_jobs >= capacity:
        yield fault("queue", "queue_full", text, hint)
    elif facts.fullest_room >= room_capacity:
        yield fault("queue", "room_queue_full", text, hint)
    elif facts.open_jobs >= QUEUE_WARN_SHARE * capacity:
        yield warning("queue", "queue_nearly_full", text, hint)
    else:
        yield ok("queue", text)


def _check_transactions(facts: LedgerFacts) -> Iterator[Finding]:
    if facts.wedged_txn is None:
        yield ok("transactions", "no transaction id conflict")
        return
    text = (
        "the homeserver reused a transaction id for other events and gets HTTP 409; it "
        "delivers nothing else until that transaction is accepted"
    )
    hint = (
        "a Synapse on SQLite does so after a restart: set BRIDGE_TXN_CONFLICT=epoch and restart "
        "the bridge; nothing is lost. On PostgreSQL, check that the ledger is this server's"
    )
    yield fault("transactions", "txn_id_wedge", text, hint)


# ---- the homeserver -------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class HomeserverFacts:
    """Error codes, each empty if its check passed. `sender` is the user of our token."""

    reachable: str = ""
    token: str = ""
    sender: str = ""
    ping: str = ""
    ghosts: Mapping[str, str] = field(default_factory=dict)  # agent to code
    rooms: Sequence[tuple[str, str, str]] = ()  # room, agent, code
    catch_up: Mapping[str, str] = field(default_factory=dict)  # agent to code
    invitations: Sequence[tuple[str, str]] = ()  # room and agent; pending, and allowed
    sender_missing: bool = False


def check_homeserver(facts: HomeserverFacts, *, url: str, sender: str) -> Iterator[Finding]:
    """Check the homeserver. `sender` is the user that the settings expect."""
    if facts.reachable:
        hint = "check that the homeserver is running and that homeserver_url is correct"
        text = f"no response from {url} ({facts.reachable})"
        yield fault("homeserver", "homeserver_unreachable", text, hint)
        return
    if facts.token:
        text = f"the homeserver rejects as_token ({facts.token})"
        hint = "install the output of a2a-bridge registration on the homeserver and restart it"
        yield fault("homeserver", "as_token_wrong", text, hint)
        return
    if facts.sender_missing:
        text = f"the homeserver accepts as_token, but has no user {sender} and does not create it"
        hint = "add the user to the registration's namespace, or create it as an administrator"
        yield warning("homeserver", "sender_not_registered", text, hint)
    elif facts.sender != sender:
        text = f"as_token belongs to {facts.sender}, but the settings name {sender}"
        hint = "make server_name and sender_localpart match the homeserver's registration"
        yield fault("homeserver", "registration_differs", text, hint)
    else:
        yield ok("homeserver", f"{url} accepts the bridge as {facts.sender}")
    yield from check_ping(facts.ping)
    for agent, code in facts.ghosts.items():
        if code:
            text = f"the user of {agent} cannot be used ({code})"
            hint = "check that the registration lists this user and that no person has the name"
            yield fault("ghosts", "ghost_not_ours", text, hint)
    if facts.ghosts and not any(facts.ghosts.values()):
        yield ok("ghosts", f"{len(facts.ghosts)} have their accounts and devices")
    yield from check_rooms(facts.rooms)
    yield from _check_catch_up(facts.catch_up)
    for room_id, agent in facts.invitations:
        text = f"the user of {agent} is invited, but has not joined: {room_id}"
        hint = "the running bridge retries; search its log for 'could not join the room'"
        yield warning("invitations", "join_pending", text, hint)


def _check_catch_up(codes: Mapping[str, str]) -> Iterator[Finding]:
    for agent, code in codes.items():
        if code:
            text = f"{agent} cannot read past events ({code}), so undelivered messages are lost"
            hint = "the homeserver must allow /sync and /messages: docs/how-to/bridge.md"
            yield fault("catch-up", "catch_up_failing", text, hint)
    if codes and not any(codes.values()):
        yield ok("catch-up", "every agent can read past events")


PING_FAULTS: Final = {
    "m_bad_status": (
        "hs_token_wrong",
        "the bridge responded to the homeserver's ping with an error",
        "hs_token may differ: install the current registration and restart the homeserver",
    ),
    "m_connection_failed": (
        "bridge_unreachable",
        "the homeserver cannot connect to the URL in the registration",
        "check that the bridge is running and that the homeserver can reach its `url`",
    ),
    "m_connection_timeout": (
        "bridge_unreachable",
        "the homeserver's request to the URL in the registration timed out",
        "check for a firewall, and check the bridge's /healthz",
    ),
    "m_url_not_set": (
        "registration_differs",
        "the homeserver's registration has no URL",
        "install the output of a2a-bridge registration on the homeserver and restart it",
    ),
    "m_forbidden": (
        "registration_differs",
        "the homeserver has as_token under another appservice id",
        "appservice_id must be the id in the homeserver's registration",
    ),
}


def check_ping(code: str) -> Iterator[Finding]:
    if not code:
        yield ok("delivery", "the homeserver reaches the bridge, and hs_token matches")
        return
    if code == NO_PING:
        yield ok("delivery", "not checked: the homeserver has no appservice ping")
        return
    default = (f"ping_{code}", f"the appservice ping failed ({code})", "see the server log")
    name, text, hint = PING_FAULTS.get(code, default)
    yield fault("delivery", name, text, hint)


def check_intake(problems: Iterable[str]) -> Iterator[Finding]:
    """`problems` are the codes of what keeps failing in a running bridge."""
    hint = "run corral doctor"
    for code in problems:
        if code == "catch_up_failing":
            text = "an agent cannot read past events, so undelivered messages are lost"
            yield fault("catch-up", "catch_up_failing", text, hint)
        elif code == "join_failing":
            yield warning("invitations", "join_failing", "an agent cannot join a room", hint)
        elif code == "ghost_not_ours":
            yield fault("ghosts", "ghost_not_ours", "the homeserver refuses an agent's user", hint)


_ROOMS: Final = {
    "not_in_room": ("is not in the room", "invite it, after lifting any ban"),
    "may_not_speak": (
        "may not post there",
        "raise its power level, or lower the room's level for messages",
    ),
}


def check_rooms(rooms: Sequence[tuple[str, str, str]]) -> Iterator[Finding]:
    for room_id, agent, code in rooms:
        if not code:
            continue
        if code in _ROOMS:
            name = f"ghost_{code}"
            text, hint = _ROOMS[code]
        else:
            name = "room_unknown"
            text = f"could not read the room ({code})"
            hint = "see the server log"
        yield fault("rooms", name, f"the user of {agent} {text}: {room_id}", hint)
    if rooms and not any(code for _, _, code in rooms):
        yield ok("rooms", f"in {len(rooms)} rooms with open jobs the agents may post")


# ---- the agents -----------------------------------------------------------------------------


def check_sharing(agent: str, *allow_lists: Sequence[str]) -> Iterator[Finding]:
    """For an agent whose conversations can read each other. A user must pass all `allow_lists`."""
    # An empty list, or one with a wildcard, may admit any number of people.
    exact = [set(users) for users in allow_lists if users and "*" not in "".join(users)]
    if not exact or len(set.intersection(*exact)) > 1:
        text = (
            "several people may use it, and each can have it read the others' conversations, "
            "and influence their work and approvals"
        )
        hint = "unless they trust each other, set the agent's `isolate`, or use one per person"
        yield warning(f"agent {agent}", "agent_shared", text, hint)


def check_agent(found: Examination) -> Iterator[Finding]:
    check = f"agent {found.agent}"
    for finding in found.findings:
        yield Finding(check, finding.level, finding.code, finding.text, finding.hint)
    if found.healthy and not found.findings:
        yield ok(check, f"speaks {found.protocol} at {found.endpoint}")
