"""The doctor's checks, as pure functions of the collected facts.

A check that could not run is `unknown`, never `ok`. Every problem comes with a fix.
"""

from collections.abc import Callable, Iterator
from typing import Any, Final

from corral.core.diagnosis.findings import Finding, absent, fault, ok, unknown, warning
from corral.cowboy import source_faults
from corral.cowboy.doctor import storage
from corral.cowboy.doctor.facts import Examined, StreamFacts
from corral.cowboy.domain import parse_entry_time_ms

CLOCK_AHEAD_MAX_MS: Final = 60_000  # how far a stream id's time may be ahead of this host
CLOCK_STEP_MAX_S: Final = 30.0  # since the start of the daemon
DISK_FREE_MIN_BYTES: Final = 64 * 1024 * 1024
ANOMALIES_WINDOW_MS: Final = source_faults.ANOMALIES_WINDOW_MS
SERVER_FLOOR: Final = (7, 0)

# The states of a source in which the daemon has claimed its stream.
CLAIMED_STATES: Final = ("running", "redis_full", "not_now", "stalled")
_START_DAEMON: Final = "start the daemon, then run 'cowboy doctor' again"
_FIX_REDIS: Final = "fix the check 'redis' first"


def diagnose(facts: Examined) -> list[Finding]:
    """Run every check, in the order in which an operator should fix problems."""
    return [finding for check in CHECKS for finding in check(facts)]


def check_configuration(facts: Examined) -> Iterator[Finding]:
    if facts.config_error:
        fix = "fix sources.json or its generator; 'cowboy check-config' lists every error"
        yield fault("configuration", "configuration_invalid", facts.config_error, fix)
    else:
        yield ok("configuration", f"{len(facts.consumers)} sources")
    yield from facts.commands


def check_files(facts: Examined) -> Iterator[Finding]:
    good = 0
    for file in facts.files:
        if file.error:
            fix = "run this as root"
            yield unknown("files", f"{file.path}: {file.error}", fix)
        elif file.missing and not file.optional:
            yield fault(
                "files", "file_missing", f"{file.path} is missing", "start the unit that creates it"
            )
        elif file.mode is not None and file.mode & file.forbidden:
            good_mode = file.mode & ~file.forbidden
            yield fault(
                "files",
                "file_exposed",
                f"{file.path} has mode {file.mode:04o}: others may use it",
                f"chmod {good_mode:04o} {file.path}",
            )
        else:
            good += 1
    if good == len(facts.files):
        yield ok("files", f"{good} files and folders are private")


def check_disk(facts: Examined) -> Iterator[Finding]:
    for disk in facts.disks:
        if disk.free_bytes is None:
            yield unknown("disk", f"{disk.path}: {disk.error}", "run this as root")
        elif disk.free_bytes < DISK_FREE_MIN_BYTES:
            free = f"{disk.free_bytes // (1024 * 1024)} MiB free"
            yield fault(
                "disk",
                "disk_full",
                f"{disk.path}: {free}",
                "free some space; work resumes automatically",
            )
        elif disk.free_inodes == 0:
            yield fault(
                "disk",
                "disk_full",
                f"{disk.path}: no inodes free",
                "delete files, or use a file system with more inodes",
            )
        else:
            yield ok("disk", f"{disk.path}: {disk.free_bytes // (1024 * 1024)} MiB free")


def check_daemon(facts: Examined) -> Iterator[Finding]:
    if facts.daemon.error:
        unit = f"'systemctl status cowboy-{facts.agent}'"
        yield fault(
            "daemon",
            "daemon_unreachable",
            facts.daemon.error,
            f"start it; see {unit} and its journal for the cause",
        )
        return
    version = str(facts.daemon.status.get("version"))
    if version != facts.version:
        text = f"the daemon is {version}, this program is {facts.version}"
        yield fault("daemon", "daemon_outdated", text, "restart the daemon after the upgrade")
    else:
        yield ok("daemon", f"answers, version {version}")
    for found in facts.daemon.status.get("faults", ()):
        yield fault(found["check"], found["code"], found["text"], found["hint"])
    for found in facts.daemon.status.get("warnings", ()):
        yield warning(found["check"], found["code"], found["text"], found["hint"])


def check_poll(facts: Examined) -> Iterator[Finding]:
    for source, status in _source_statuses(facts):
        check = f"poll {source}"
        if status is None:
            yield unknown(check, "the daemon is unavailable", _START_DAEMON)
        elif status.get("healthy") is not True:
            state = str(status.get("state"))
            reason = str(status.get("reason"))
            yield source_faults.describe_unhealthy(source, state, reason, status.get("error_code"))
        elif status.get("last_poll_age_s") is None:
            yield unknown(check, "no poll has completed yet", "retry in a moment")
        else:
            yield ok(check, f"last response {status['last_poll_age_s']:.1f} s ago")


def check_runner(facts: Examined) -> Iterator[Finding]:
    if facts.daemon.error:
        yield unknown("runner", "the daemon is unavailable", _START_DAEMON)
        return
    status = facts.daemon.status.get("runner")
    if status is None:
        yield absent("runner", "no source needs one")
    elif not status.get("connected"):
        unit = f"cowboy-runner-{facts.agent}"
        fix = f"start 'cowboy runner {facts.agent}'; 'journalctl -u {unit}' shows why it stopped"
        yield fault(
            "runner", "runner_unreachable", "the runner is unreachable: no turn can start", fix
        )
    else:
        yield ok("runner", "connected")


def check_sessions(facts: Examined) -> Iterator[Finding]:
    for session in facts.sessions:
        check = f"session {session.source}"
        where = f"at {session.socket}"
        if session.hidden:
            yield unknown(check, f"no permission to query {where}", "run this as root")
        elif session.error:
            fix = "start the TAMQ of the runner's user: its unit, or 'tamq serve'; turns wait"
            yield fault(check, "session_unavailable", f"{session.error} {where}", fix)
        elif session.foreign:
            fix = "run the runner as the user who owns the sessions"
            yield fault(
                check,
                "session_unavailable",
                f"the TAMQ {where} does not belong to the runner's user",
                fix,
            )
        elif session.live == 0:
            fix = f"start one: tamq run --repo {session.repo} -- COMMAND; until then turns wait"
            yield fault(check, "session_unavailable", f"no live session serves {session.repo}", fix)
        elif (session.live or 0) > 1:
            fix = "end or 'tamq detach' all but one; until then turns wait"
            yield fault(
                check,
                "session_unavailable",
                f"{session.live} live sessions serve {session.repo}",
                fix,
            )
        else:
            detail = (
                "only its user sees its sessions" if session.live is None else "one live session"
            )
            yield ok(check, f"TAMQ answers; {detail}")


def check_ledger_integrity(facts: Examined) -> Iterator[Finding]:
    integrity = facts.daemon.integrity
    if integrity is None:
        reason = facts.daemon.integrity_error or "the daemon is unavailable"
        yield unknown("ledger integrity", reason, _START_DAEMON)
    elif integrity != "ok":
        yield fault(
            "ledger integrity",
            "ledger_damaged",
            integrity,
            "stop the daemon, restore: docs/runbooks/storage.md",
        )
    else:
        yield ok("ledger integrity", "integrity check passed")


def check_ledger_schema(facts: Examined) -> Iterator[Finding]:
    check = "ledger schema"
    file = facts.ledger
    want = facts.schema
    running = facts.daemon.status.get("ledger", {}).get("schema")
    # A running daemon has already verified that it can use the schema.
    usable = running is not None and running > want and file.schema in (None, running)
    is_daemon_older = running is not None and running < want
    # Prefer the file's schema, unless it is unknown or the daemon runs with another version's.
    schema = running if usable or is_daemon_older or file.schema is None else file.schema
    if file.application_id not in (None, 0, facts.application_id):  # 0 is SQLite's default
        yield fault(
            check,
            "ledger_foreign",
            "the file belongs to another program",
            "restore the agent's ledger",
        )
    elif schema is None and not file.exists and not file.error:
        yield fault(
            check,
            "ledger_missing",
            "there is no ledger",
            "start the daemon; if the ledger was lost, see the check 'ledger'",
        )
    elif schema is None:
        yield unknown(check, file.error or "the file has no header", "run this as root")
    elif usable:
        yield ok(check, f"schema {schema} is newer, but compatible with this version")
    elif schema > want:
        text = f"schema {schema}, this program supports {want}"
        hint = "start the daemon; if it refuses the schema, run the version that wrote it"
        yield fault(check, "ledger_schema", text, hint)
    elif schema < want:
        text = f"schema {schema} is older than {want}"
        yield fault(
            check, "ledger_schema", text, "start the daemon of this version: it migrates the ledger"
        )
    else:
        yield ok(check, f"schema {schema}")


def check_ledger_owner(facts: Examined) -> Iterator[Finding]:
    """Check that each stream belongs to the daemon's ledger, and that this is no older copy."""
    ours = facts.daemon.status.get("ledger", {}).get("uuid")
    for source, status in _source_statuses(facts):
        check = f"ledger {source}"
        stream = facts.redis.sources.get(source)
        adopt = "find the right ledger, or 'cowboy adopt': docs/runbooks/storage.md"
        if stream is None or stream.refused:
            yield _stream_unread(check, facts, stream)
        elif stream.ledger_uuid is None:
            text = "no ledger has served this stream yet"
            if ours and status is not None and status.get("state") in CLAIMED_STATES:
                lost = "Redis has lost the source's ledger key"
                yield unknown(check, lost, "if this persists, see docs/runbooks/storage.md")
            elif ours:
                yield ok(check, text)
            else:
                yield unknown(check, text, _START_DAEMON)
        elif not facts.ledger.exists and not facts.ledger.error and not ours:
            yield fault(
                check, "ledger_mismatch", f"lost: Redis names ledger {stream.ledger_uuid}", adopt
            )
        elif status is None or not ours:
            yield unknown(check, "the daemon is unavailable", _START_DAEMON)
        elif stream.ledger_uuid != ours:
            text = f"Redis names ledger {stream.ledger_uuid}, the daemon has {ours}"
            yield fault(check, "ledger_mismatch", text, adopt)
        elif (stream.ledger_sequence or 0) > int(status.get("sequence") or 0):
            text = f"Redis has seen commit {stream.ledger_sequence}: this is an older copy"
            yield fault(check, "ledger_mismatch", text, adopt)
        else:
            yield ok(check, f"{ours}, commit {status.get('sequence')}")


def check_anomalies(facts: Examined) -> Iterator[Finding]:
    by_source = facts.daemon.anomalies
    if by_source is None:
        reason = facts.daemon.anomalies_error or "the daemon is unavailable"
        yield unknown("anomalies", reason, _START_DAEMON)
        return
    findings: list[Finding] = []
    for source, rows in by_source.items():
        findings += source_faults.describe_anomalies(source, rows, facts.now_ms)
    yield from findings
    if not findings:
        yield ok("anomalies", "none in 24 h")


def check_clock(facts: Examined) -> Iterator[Finding]:
    step_s = facts.daemon.status.get("clock_step_s")
    streams = facts.redis.sources.values()
    newest = [stream.newest_id for stream in streams if stream.newest_id is not None]
    if step_s is None and not newest:
        yield unknown("clock", "no timestamps from the daemon or Redis to compare", _START_DAEMON)
        return
    ahead_ms = max((parse_entry_time_ms(entry) - facts.now_ms for entry in newest), default=0)
    if ahead_ms > CLOCK_AHEAD_MAX_MS:
        yield fault(
            "clock",
            "clock_jumped",
            f"a stream has an id {ahead_ms / 1000:.0f} s in the future of this host",
            "set the clock (timedatectl); if it is right, a producer chose ids of its own",
        )
    elif step_s is not None and abs(step_s) > CLOCK_STEP_MAX_S:
        yield fault(
            "clock",
            "clock_jumped",
            f"the clock jumped by {step_s:+.0f} s while the daemon ran",
            "check it (timedatectl); when it is right, restart the daemon",
        )
    elif step_s is None:
        yield unknown("clock", "the daemon is unavailable", _START_DAEMON)
    else:
        yield ok("clock", "no clock jump, and no id is in the future")


def check_redis(facts: Examined) -> Iterator[Finding]:
    if facts.redis.error:
        if facts.redis.down:
            fix = "start Redis, or correct redis_url, the namespace or the TLS certificates"
            if facts.redis.error_code == "redis_denied":
                fix = "correct the operator's credential, or install the ACL on this server"
            yield fault("redis", "redis_unreachable", facts.redis.error, fix)
        else:
            fix = "run this as root, or set COWBOY_REDIS_URL and the operator's credential"
            yield unknown("redis", facts.redis.error, fix)
        return
    numbers = tuple(int(part) for part in facts.redis.version.split(".")[:2] if part.isdigit())
    name = f"{facts.redis.server} {facts.redis.version}"
    if facts.redis.server == "redis" and numbers < SERVER_FLOOR:
        yield fault(
            "redis", "redis_too_old", f"{name} is too old", "install Redis 7.0 or newer, or Valkey"
        )
    else:
        yield ok("redis", f"{name} accepts the operator")
    if facts.redis.info_error:
        text = f"persistence, eviction and memory were not checked: {facts.redis.info_error}"
        fix = "set COWBOY_REDIS_METRICS_PASSWORD_FILE to the password of the user 'metrics'"
        if facts.redis.info_error_code == "redis_refused":  # only the operator's login is set up
            yield warning("redis storage", "not_checked", text, fix)
        else:
            yield unknown("redis storage", facts.redis.info_error, fix)
    elif facts.redis.info:
        yield from storage.check(facts.redis.info, facts.message_max_bytes, facts.min_replicas)


def check_anonymous_access(facts: Examined) -> Iterator[Finding]:
    if facts.redis.anonymous == "refused":
        yield ok("anonymous access", "refused")
    elif facts.redis.anonymous == "admitted":
        fix = "add the generated line 'user default off …' to the ACL file and restart Redis"
        text = "Redis accepts unauthenticated clients: its user 'default' is on"
        yield fault("anonymous access", "anonymous_access", text, fix)
    else:
        reason = facts.redis.anonymous_error or facts.redis.error or "Redis was not queried"
        yield unknown("anonymous access", reason, _FIX_REDIS)


def check_group(facts: Examined) -> Iterator[Finding]:
    for source, status in _source_statuses(facts):
        check = f"group {source}"
        stream = facts.redis.sources.get(source)
        if stream is None or stream.has_group is None:
            yield _stream_unread(check, facts, stream)
        elif not stream.has_group:
            fix = "start or restart the daemon, which creates the group at the start of the stream"
            what = "the stream has no group 'cowboy'" if stream.has_stream else "no stream yet"
            yield fault(check, "group_missing", what, fix)
        elif stream.skipped is None:
            reason = "the daemon is unavailable"
            if status is not None:
                reason = "the source is not running, or has too many pending entries"
            yield unknown(check, reason, _START_DAEMON)
        elif stream.skipped:
            text = f"{len(stream.skipped)} entries were skipped, starting with {stream.skipped[0]}"
            fix = (
                "the group was set to '$' or moved by hand: run 'cowboy explain' on each entry, "
                "then resend it"
            )
            yield fault(check, "entries_skipped", text, fix)
        else:
            yield ok(check, "exists, and has skipped no entries")


def check_consumers(facts: Examined) -> Iterator[Finding]:
    for source, own in facts.consumers.items():
        check = f"consumers {source}"
        stream = facts.redis.sources.get(source)
        if stream is None or stream.consumers is None:
            if stream is not None and not stream.refused:
                yield unknown(check, "there is no group", "see the check 'group'")
            else:
                yield _stream_unread(check, facts, stream)
            continue
        foreign = [consumer for consumer in stream.consumers if consumer.name != own]
        for consumer in foreign:
            text = (
                f"{consumer.name!r} is a foreign consumer with {consumer.pending} entries pending"
            )
            fix = "stop that reader; once its entries are reclaimed, XGROUP DELCONSUMER it"
            yield fault(check, "consumer_foreign", text, fix)
        if not foreign:
            yield ok(check, f"only {own}")


def check_namespace(facts: Examined) -> Iterator[Finding]:
    netns = facts.namespace
    if netns.name is None:
        yield absent("namespace", "none is configured")
    elif netns.missing:
        text = f"there is no network namespace {netns.name}"
        yield fault("namespace", "namespace_missing", text, "start cowboy-ns, which creates it")
    elif netns.same is None:
        reason = netns.error or "the daemon is unavailable"
        yield unknown("namespace", reason, "run this as root, with the daemon running")
    elif not netns.same:
        text = f"the daemon is not in {netns.name}"
        yield fault(
            "namespace", "namespace_wrong", text, "restart the daemon: its unit joins at the start"
        )
    else:
        yield ok("namespace", f"the daemon is in {netns.name}")


def check_egress(facts: Examined) -> Iterator[Finding]:
    netns = facts.namespace
    if netns.egress_error:
        yield unknown("egress", netns.egress_error, "run this as root")
    elif not netns.egress:
        yield absent("egress", "no destination is allowed, or no namespace is used")
    for target, problem in netns.egress:
        if problem:
            fix = "restart the namespace's unit; check its veth pair and the host's NAT"
            yield fault("egress", "egress_failing", f"{target}: {problem}", fix)
        else:
            yield ok("egress", f"{target} can be reached")


def _stream_unread(check: str, facts: Examined, stream: StreamFacts | None) -> Finding:
    """Return the finding for a check that could not read its stream."""
    reason = facts.redis.error or "; ".join(stream.refused if stream else ())
    return unknown(check, reason or "Redis was not read", _FIX_REDIS)


def _source_statuses(facts: Examined) -> Iterator[tuple[str, dict[str, Any] | None]]:
    """Yield each configured source with its status from the daemon, if available."""
    statuses = {status["source"]: status for status in facts.daemon.status.get("sources", ())}
    for source in facts.consumers:
        yield source, statuses.get(source)


CHECKS: Final[tuple[Callable[[Examined], Iterator[Finding]], ...]] = (
    check_configuration,
    check_files,
    check_disk,
    check_clock,
    check_namespace,
    check_egress,
    check_redis,
    check_anonymous_access,
    check_daemon,
    check_runner,
    check_sessions,
    check_poll,
    check_group,
    check_consumers,
    check_ledger_owner,
    check_ledger_schema,
    check_ledger_integrity,
    check_anomalies,
)
