"""Look up an id in the daemon's ledger and in Redis. Read-only."""

import asyncio
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

from corral.core.clock import wall_ms
from corral.core.control_socket import RemoteError, ask
from corral.core.errors import CorralError, UnavailableError, UsageError
from corral.cowboy.config import SourceConfig
from corral.cowboy.domain import classify_id, parse_turn_id, unpack_id
from corral.cowboy.explain import collect_redis, retries
from corral.cowboy.explain.facts import CHECK_RETRY, Evidence, Known, Seen
from corral.cowboy.explain.rules import Explanation, explain
from corral.cowboy.settings import CowboySettings
from corral.cowboy.streams.admin import open_wire
from corral.cowboy.streams.admin_access import operator_endpoint
from corral.cowboy.streams.connection import RedisFault

ASK_TIMEOUT_S: Final = 30.0


@dataclass(frozen=True)
class Case:
    """Everything known about one entry of one source."""

    source: SourceConfig
    entry: str
    known: Known
    evidence: Evidence

    @property
    def explanation(self) -> Explanation:
        usual = explain(self.entry, self.evidence.seen, self.known, self.source.reclaim_idle_ms)
        return replace(usual, todo=CHECK_RETRY + usual.todo) if self.may_be_retried else usual

    @property
    def may_be_retried(self) -> bool:
        return retries.may_be_retried(self.known.turn or {}, wall_ms())

    @property
    def found(self) -> bool:
        seen = self.evidence.seen
        is_in_ledger = bool(self.known.turn or self.known.notes)
        return is_in_ledger or bool(seen.present or seen.pending or seen.answers)


def cases_of(settings: CowboySettings, agent: str, name: str, source: str | None) -> list[Case]:
    """Find the entries for an id, in the given source or in all of them.

    An unknown id gives one case per source. Raises UsageError or ConfigError.
    """
    sources = settings.load_sources(agent).sources
    if source is not None and source not in sources:
        raise UsageError(
            f"agent {agent} has no source {source!r}",
            hint="a removed source keeps its streams and turns; add it again to inspect them",
        )
    if classify_id(name) == "message":
        turns = _turns_of_message(settings, agent, name, source)
        return _collect_turn_cases(settings, agent, turns, source)
    wanted = _select_sources(agent, name, source, list(sources))
    response = _query_daemon(settings, agent, name, source)
    cases = []
    for source_name in wanted:
        entry, known = _ledger_facts(name, source_name, response)
        outbox_id = (known.turn or {}).get("outbox_id")
        evidence = _collect_evidence(settings, sources[source_name], entry, outbox_id)
        cases.append(Case(sources[source_name], entry, known, evidence))
    known_cases = [case for case in cases if case.found]
    if not known_cases and classify_id(name) == "entry":
        # An outbox entry's id looks like an inbox entry's.
        turns = _turns_of_answer(settings, agent, name, source)
        known_cases = _collect_turn_cases(settings, agent, turns, source)
    return known_cases or cases


def _collect_turn_cases(
    settings: CowboySettings, agent: str, turn_ids: list[str], source: str | None
) -> list[Case]:
    cases = []
    for turn_id in turn_ids:
        cases += cases_of(settings, agent, turn_id, source)
    return cases


def _list_turn_ids(parts: Iterable[Mapping[str, Any]]) -> list[str]:
    """`parts` are the daemon's matches, one for each source."""
    turn_ids = []
    for part in parts:
        turn_ids += [str(turn["turn_id"]) for turn in part["turns"]]
    return turn_ids


def _turns_of_answer(
    settings: CowboySettings, agent: str, name: str, source: str | None
) -> list[str]:
    """Return the turns whose reply is this outbox entry; none if the daemon is unreachable."""
    request = {"op": "find", "id": name, "source": source, "answer": True}
    try:
        response = ask(settings.control_socket(agent), request, ASK_TIMEOUT_S)
    except CorralError:
        return []
    return _list_turn_ids(response["sources"])


def _select_sources(agent: str, name: str, source: str | None, sources: list[str]) -> Iterable[str]:
    """Return the sources to search for the id `name`. A turn id names its own."""
    if classify_id(name) == "turn":
        owner, named, _, _ = parse_turn_id(name)
        if owner != agent or named not in sources or source not in (None, named):
            of_source = f", {source}" if source else ""
            raise UsageError(f"{name} is not a turn of agent {agent}{of_source}")
        return [named]
    return [source] if source is not None else sources


@dataclass(frozen=True)
class _DaemonResponse:
    why_not: str
    found: Mapping[str, Mapping[str, Any]]  # by source
    unhealthy: Mapping[str, str]


def _query_daemon(
    settings: CowboySettings, agent: str, name: str, source: str | None
) -> _DaemonResponse:
    socket = settings.control_socket(agent)
    try:
        matches = ask(socket, {"op": "find", "id": name, "source": source}, ASK_TIMEOUT_S)
        status = ask(socket, {"op": "status"}, ASK_TIMEOUT_S)
    except CorralError as error:
        if isinstance(error, RemoteError) and error.code == UsageError.code:
            raise
        return _DaemonResponse(error.message, {}, {})
    return _DaemonResponse(
        why_not="",
        found={part["source"]: part for part in matches["sources"]},
        unhealthy={part["source"]: part["reason"] for part in status["sources"] if part["reason"]},
    )


def _ledger_facts(name: str, source: str, response: _DaemonResponse) -> tuple[str, Known]:
    """Resolve an id to an entry id in one source, and return it with its ledger state."""
    part = response.found.get(source, {})
    turns = part.get("turns", [])
    if classify_id(name) == "entry":
        entry = name
    else:
        _, _, _, packed_entry = parse_turn_id(name)
        entry = unpack_id(packed_entry).decode()
    return entry, Known(
        why_not=response.why_not,
        turn=turns[0] if turns else None,
        notes=tuple(part.get("notes", ())),
        unhealthy=response.unhealthy.get(source, ""),
        verified=bool(part.get("verified", True)),
    )


def _turns_of_message(
    settings: CowboySettings, agent: str, name: str, source: str | None
) -> list[str]:
    """Return the turns with this producer's message id, newest first."""
    response = _query_daemon(settings, agent, name, source)
    if response.why_not:
        raise UnavailableError(
            f"looking up a message id needs the daemon: {response.why_not}",
            hint="start it, or give the entry id",
        )
    turns = _list_turn_ids(response.found.values())
    if not turns:
        raise UsageError(
            f"no turn of {agent} has the message id {name[:100]!r}",
            hint="check the id, or pass the entry id",
        )
    return turns


def _collect_evidence(
    settings: CowboySettings, source: SourceConfig, entry: str, outbox_id: str | None
) -> Evidence:
    try:
        endpoint = operator_endpoint(settings)
    except CorralError as error:
        return Evidence(Seen(refused=(error.message,)))

    async def look() -> Evidence:
        async with open_wire(endpoint) as wire:
            return await collect_redis.gather(wire, source, entry, outbox_id)

    try:
        return asyncio.run(look())
    except RedisFault as fault:
        return Evidence(Seen(refused=(fault.message,)))
