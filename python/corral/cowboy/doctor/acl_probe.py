"""Test each identity's allowed and denied commands, for `doctor --probe-acl`.

This is opt-in because it reads every secret and adds entries to `ACL LOG`. It changes no data:
writes target ids and fields that cannot exist.
"""

import asyncio
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from corral.core import files
from corral.core.diagnosis.findings import Finding, fault, ok, unknown
from corral.core.errors import CorralError
from corral.cowboy.config import GROUP, SourceConfig
from corral.cowboy.settings import CowboySettings, RedisEndpoint, agent_username
from corral.cowboy.streams.admin import is_failure, open_wire
from corral.cowboy.streams.admin_access import OPERATOR, operator_endpoint
from corral.cowboy.streams.connection import RedisFault

SECRET_MAX_BYTES: Final = 4_096
_NO_ENTRY: Final = "0-0"  # no entry has this id: acknowledging it changes nothing
_NO_FIELD: Final = "-"

Words = tuple[str, ...]


@dataclass(frozen=True)
class Probe:
    """The commands that an identity must be allowed, and those that must get NOPERM."""

    identity: str
    allowed: Sequence[Words]
    denied: Sequence[Words]


def build_probes(agent: str, sources: Mapping[str, SourceConfig]) -> list[Probe]:
    """Return the probes for every identity that an agent uses."""
    probes = [_agent_probe(agent, list(sources.values()))]
    probes += [_source_probe(agent, source) for source in sources.values()]
    inboxes = [source.stream for source in sources.values()]
    return [
        *probes,
        Probe(
            OPERATOR,
            allowed=[("PING",), *(("XLEN", inbox) for inbox in inboxes)],
            denied=[
                ("ACL", "WHOAMI"),
                ("CONFIG", "GET", "maxmemory"),
                ("XTRIM", inboxes[0], "MINID", "0"),
            ],
        ),
        Probe(
            "metrics",
            allowed=[("PING",), ("INFO", "server"), *(("XLEN", inbox) for inbox in inboxes)],
            denied=[
                ("ACL", "WHOAMI"),
                ("XRANGE", inboxes[0], "-", "-"),
                ("GET", f"{agent}:x:fence"),
            ],
        ),
    ]


def _agent_probe(agent: str, sources: Sequence[SourceConfig]) -> Probe:
    allowed: list[Words] = [("PING",)]
    for source in sources:
        allowed += [
            ("XRANGE", source.stream, "-", "-"),
            ("XACK", source.stream, GROUP, _NO_ENTRY),
            ("HGET", source.ledger_key, _NO_FIELD),
            ("HDEL", source.replies_key, _NO_FIELD),
        ]
    denied: list[Words] = [("ACL", "WHOAMI"), ("CONFIG", "GET", "maxmemory")]
    # `AGENT-` stands for another agent whose name begins with this one's.
    denied += [("XPENDING", sources[0].stream, GROUP), ("GET", f"{agent}-:x:fence")]
    return Probe(agent_username(agent), allowed, denied)


def _source_probe(agent: str, source: SourceConfig) -> Probe:
    return Probe(
        f"source.{agent}.{source.source}",
        allowed=[
            ("PING",),
            ("HGET", source.sent_key, _NO_FIELD),
            ("XACK", source.outbox, "source", _NO_ENTRY),
        ],
        denied=[
            ("ACL", "WHOAMI"),
            ("XLEN", source.stream),
            ("XRANGE", source.stream, "-", "-"),
            ("HGET", source.ledger_key, _NO_FIELD),
            ("XACK", source.stream, GROUP, _NO_ENTRY),
        ],
    )


def probe_all(
    settings: CowboySettings, agent: str, sources: Mapping[str, SourceConfig], folder: Path
) -> list[Finding]:
    """Return one finding per identity. Each secret is in the file `folder/redis-<identity>`."""
    try:
        endpoint = operator_endpoint(settings)
    except CorralError as error:
        fix = "set COWBOY_REDIS_URL, or run this as root"
        return [unknown("acl", error.message, fix, verb="probed")]
    return [_check_identity(probe, endpoint, folder) for probe in build_probes(agent, sources)]


def _check_identity(probe: Probe, endpoint: RedisEndpoint, folder: Path) -> Finding:
    check = f"acl {probe.identity}"
    path = folder / f"redis-{probe.identity}"
    try:
        secret = files.read_secret(path, SECRET_MAX_BYTES)
    except files.FileError as error:
        fix = "pass the folder with the secrets, and run this as root"
        return unknown(check, error.message, fix, verb="probed")
    identity = replace(endpoint, username=probe.identity, password=secret)
    try:
        faults = asyncio.run(_run_probe(identity, probe))
    except RedisFault as error:
        fix = "compare its secret with the ACL; restart Redis after a change"
        return fault(check, "acl_wrong", error.message, fix)
    if faults:
        fix = "render the ACL again (docs/reference/identities.md) and restart Redis"
        return fault(check, "acl_wrong", "; ".join(faults), fix)
    tried = f"{len(probe.allowed)} commands allowed, {len(probe.denied)} denied"
    return ok(check, tried)


def _is_denial(reply: object) -> bool:
    if not isinstance(reply, RedisFault):
        return False
    return "NOPERM" in reply.message.upper() or "permission" in reply.message


async def _run_probe(endpoint: RedisEndpoint, probe: Probe) -> list[str]:
    """Describe each command that Redis wrongly allows or refuses."""
    faults = []
    async with open_wire(endpoint) as wire:
        replies = await wire.pipeline([*probe.allowed, *probe.denied])
    for words, reply in zip([*probe.allowed, *probe.denied], replies, strict=True):
        shown = " ".join(words)
        if words in probe.denied and not _is_denial(reply):
            faults.append(f"{shown} is not denied")
        elif words in probe.allowed and is_failure(reply):
            faults.append(f"{shown} is refused: {reply.message}")
    return faults
