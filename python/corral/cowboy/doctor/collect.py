"""Collect the doctor's facts from the host, Redis and the daemon. Writes nothing.

Redis is read first, so that an entry processed in between does not look like a lost one.
"""

import asyncio
from collections.abc import Mapping
from dataclasses import replace
from typing import Any, Final

from corral import __version__
from corral.core.clock import wall_ms
from corral.core.control_socket import ask
from corral.core.errors import CorralError
from corral.core.sqlite import migrations
from corral.cowboy.config import GROUP, SourceConfig
from corral.cowboy.doctor import collect_host, collect_tamq, commands, storage
from corral.cowboy.doctor.checks import ANOMALIES_WINDOW_MS, CLAIMED_STATES
from corral.cowboy.doctor.facts import Consumer, DaemonFacts, Examined, RedisFacts, StreamFacts
from corral.cowboy.domain import pack_id, parse_entry_time_ms
from corral.cowboy.engine.store import APPLICATION_ID
from corral.cowboy.settings import CowboySettings, RedisEndpoint
from corral.cowboy.streams.admin import (
    decode_text,
    groups_of,
    is_failure,
    list_refusals,
    open_wire,
    pairs_of,
)
from corral.cowboy.streams.admin_access import (
    configured_namespace,
    info_endpoint,
    operator_endpoint,
)
from corral.cowboy.streams.connection import Denied, RedisFault, Refused, Wire

ASK_TIMEOUT_S: Final = 10.0
INTEGRITY_TIMEOUT_S: Final = 120.0
PENDING_MAX: Final = 1_000  # per stream; beyond it, skipped entries are not detected
PASSED_MAX: Final = 100  # entries read per page, with content; up to two pages per source


def collect_facts(settings: CowboySettings, agent: str) -> Examined:
    """Collect all facts about one agent. Raises UsageError for an invalid agent name."""
    settings = collect_host.unit_settings(settings, agent)
    sources: Mapping[str, SourceConfig] = {}
    config_error = ""
    try:
        sources = settings.load_sources(agent).sources
    except CorralError as error:
        config_error = str(error)
    disks = collect_host.collect_disks(settings, agent)
    files = collect_host.collect_files(settings, agent)
    name = configured_namespace(settings)
    redis, marks, endpoint = _collect_redis(settings, sources)
    daemon = ask_daemon(settings, agent)
    if endpoint is not None:
        redis = _with_skipped(redis, settings, agent, endpoint, sources, marks, daemon)
    return Examined(
        agent=agent,
        now_ms=wall_ms(),
        config_error=config_error,
        files=files,
        disks=disks,
        ledger=collect_host.ledger_file(settings.ledger_path(agent)),
        daemon=daemon,
        redis=redis,
        namespace=collect_host.collect_namespace(settings, name, daemon.status.get("pid")),
        consumers={name: source.consumer for name, source in sources.items()},
        schema=len(migrations("corral.cowboy")),
        application_id=APPLICATION_ID,
        version=__version__,
        sessions=collect_tamq.collect_sessions(sources, settings.runner_socket(agent)),
        commands=tuple(commands.check(sources, collect_host.search_path(settings, agent))),
        message_max_bytes=max(
            (source.content_limit_bytes for source in sources.values()), default=0
        ),
        min_replicas=daemon.status.get("min_replicas", endpoint.min_replicas if endpoint else 0),
    )


# ---------------------------------------------------------------- the daemon


def ask_daemon(settings: CowboySettings, agent: str) -> DaemonFacts:
    socket = settings.control_socket(agent)
    try:
        status = ask(socket, {"op": "status", "probe": True}, ASK_TIMEOUT_S)
    except CorralError as error:
        return DaemonFacts(error=error.message)
    facts = DaemonFacts(status=status)
    try:
        integrity = ask(socket, {"op": "integrity"}, INTEGRITY_TIMEOUT_S)["integrity"]
        facts = replace(facts, integrity=str(integrity))
    except CorralError as error:
        facts = replace(facts, integrity_error=error.message)
    try:
        since_ms = wall_ms() - ANOMALIES_WINDOW_MS
        anomalies = ask(socket, {"op": "anomalies", "since_ms": since_ms}, ASK_TIMEOUT_S)["sources"]
        return replace(facts, anomalies=anomalies)
    except CorralError as error:
        return replace(facts, anomalies_error=error.message)


# ---------------------------------------------------------------- Redis

Mark = tuple[str | None, frozenset[str] | None]  # last delivered id, ids pending (None: too many)
SourcesRead = tuple[dict[str, Any], dict[str, Mark]]  # fields of `RedisFacts`, marks by source


def _collect_redis(
    settings: CowboySettings, sources: Mapping[str, SourceConfig]
) -> tuple[RedisFacts, dict[str, Mark], RedisEndpoint | None]:
    """Return the facts, each source's mark, and the endpoint if Redis could be read."""
    try:
        endpoint = operator_endpoint(settings)
    except CorralError as error:
        return RedisFacts(error=error.message), {}, None
    (anonymous, anonymous_error), result = asyncio.run(_query_redis(endpoint, sources))
    facts = RedisFacts(anonymous=anonymous, anonymous_error=anonymous_error)
    if isinstance(result, RedisFault):
        return replace(facts, error=result.message, error_code=result.code, down=True), {}, None
    fields, marks = result
    try:
        fields["info"] = asyncio.run(_read_info(info_endpoint(settings, endpoint)))
    except CorralError as error:
        fields |= {"info_error": error.message, "info_error_code": error.code}
    return replace(facts, **fields), marks, endpoint


async def _query_redis(
    endpoint: RedisEndpoint, sources: Mapping[str, SourceConfig]
) -> tuple[tuple[str, str], SourcesRead | RedisFault]:
    """Query concurrently, because a stalled server makes each query wait for its timeout."""

    async def read_or_fault() -> SourcesRead | RedisFault:
        try:
            return await _read_sources(endpoint, sources)
        except RedisFault as fault:
            return fault

    return await asyncio.gather(_probe_anonymous(endpoint), read_or_fault())


async def _probe_anonymous(endpoint: RedisEndpoint) -> tuple[str, str]:
    """Connect without a login. Return `RedisFacts.anonymous` and `anonymous_error`."""
    nobody = replace(endpoint, username="", password=None, protocol=2)
    try:
        async with open_wire(nobody) as wire:
            await wire.call("PING")
    except Denied:
        return "refused", ""
    except Refused:
        return "admitted", ""  # the command was denied, but the client was logged in
    except RedisFault as fault:
        return "", fault.message
    return "admitted", ""


async def _read_sources(
    endpoint: RedisEndpoint, sources: Mapping[str, SourceConfig]
) -> SourcesRead:
    async with open_wire(endpoint) as wire:
        hello = pairs_of(await wire.call("HELLO"))
        server = decode_text(hello.get("server")) or "unknown"
        streams = {}
        marks = {}
        for name, source in sources.items():
            streams[name], marks[name] = await _read_stream(wire, source)
    version = decode_text(hello.get("version")) or ""
    return {"server": server, "version": version, "sources": streams}, marks


async def _read_info(endpoint: RedisEndpoint) -> dict[str, str]:
    async with open_wire(endpoint) as wire:
        return storage.parse_info(decode_text(await wire.call("INFO")) or "")


async def _read_stream(wire: Wire, source: SourceConfig) -> tuple[StreamFacts, Mark]:
    streams = (source.stream, source.outbox, source.dead_stream)
    groups, consumers, pending, ledger, *infos = await wire.pipeline(
        [
            ("XINFO", "GROUPS", source.stream),
            ("XINFO", "CONSUMERS", source.stream, GROUP),
            ("XPENDING", source.stream, GROUP, "-", "+", PENDING_MAX),
            ("HGETALL", source.ledger_key),
            *(("XINFO", "STREAM", stream) for stream in streams),
        ]
    )
    replies = (groups, consumers, pending, ledger, *infos)
    newest = [decode_text(pairs_of(info).get("last-generated-id")) for info in infos]
    mark = pairs_of(ledger)
    group = groups_of(groups).get(GROUP)
    facts = StreamFacts(
        has_group=None if is_failure(groups) else bool(group),
        has_stream=isinstance(groups, list),
        consumers=_parse_consumers(consumers),
        newest_id=max((entry_id for entry_id in newest if entry_id), key=_sort_key, default=None),
        ledger_uuid=decode_text(mark.get("uuid")),
        ledger_sequence=int(mark["sequence"]) if "sequence" in mark else None,
        # `_with_skipped` fills this in, once the daemon has responded.
        skipped=None,
        refused=tuple(list_refusals(replies)),
    )
    waiting = (
        [] if isinstance(pending, RedisFault) else [decode_text(row[0]) or "" for row in pending]
    )
    ids = frozenset(waiting) if len(waiting) < PENDING_MAX else None
    delivered = decode_text(group["last-delivered-id"]) if group else None
    return facts, (delivered, ids)


def _sort_key(entry: str) -> bytes:
    return pack_id(entry.encode())


def _parse_consumers(reply: Any) -> tuple[Consumer, ...] | None:
    if isinstance(reply, RedisFault):
        return None
    rows = [pairs_of(row) for row in reply]
    return tuple(Consumer(decode_text(row["name"]) or "", int(row["pending"])) for row in rows)


def _with_skipped(
    redis: RedisFacts,
    settings: CowboySettings,
    agent: str,
    endpoint: RedisEndpoint,
    sources: Mapping[str, SourceConfig],
    marks: Mapping[str, Mark],
    daemon: DaemonFacts,
) -> RedisFacts:
    """Add the entries that the group has passed but that are neither pending nor in the ledger.

    It checks the oldest stored entries, and those between the daemon's position and the group's.
    """
    statuses = {status["source"]: status for status in daemon.status.get("sources", ())}
    streams = dict(redis.sources)
    for name, (delivered, pending) in marks.items():
        status = statuses.get(name)
        # Until a source has claimed its stream, its last entry may belong to another ledger.
        if status is None or status["state"] not in CLAIMED_STATES:
            continue
        if delivered is None or pending is None:
            continue
        taken = str(status["last_taken"])
        try:
            passed = asyncio.run(_read_passed_entries(endpoint, sources[name], taken, delivered))
            adopted_ms = _adopted_ms(daemon, name)
            entries = [
                entry
                for entry in passed
                if entry not in pending and parse_entry_time_ms(entry) >= adopted_ms
            ]
            request = {"op": "unknown", "source": name, "entries": entries}
            answer = ask(settings.control_socket(agent), request, ASK_TIMEOUT_S)
        except CorralError:
            continue  # not inspected, which the check reports
        streams[name] = replace(streams[name], skipped=tuple(answer["unknown"]))
    return replace(redis, sources=streams)


def _adopted_ms(daemon: DaemonFacts, source: str) -> int:
    """Return when this ledger adopted the stream. Older entries belong to the previous one."""
    rows = (daemon.anomalies or {}).get(source, [])
    return max((int(row["last_ms"]) for row in rows if row["kind"] == "adopted"), default=0)


async def _read_passed_entries(
    endpoint: RedisEndpoint, source: SourceConfig, taken: str, delivered: str
) -> list[str]:
    """Entries at or below the group's position: the oldest, and the first after the daemon's."""
    commands = [("XRANGE", source.stream, "-", delivered, "COUNT", PASSED_MAX)]
    if _sort_key(delivered) > _sort_key(taken):
        commands.append(("XRANGE", source.stream, f"({taken}", delivered, "COUNT", PASSED_MAX))
    async with open_wire(endpoint) as wire:
        pages = await wire.pipeline(commands)
    ids: list[str] = []
    for page in pages:
        if isinstance(page, RedisFault):
            raise page
        ids += [row[0].decode() for row in page]
    return list(dict.fromkeys(ids))  # the pages may overlap
