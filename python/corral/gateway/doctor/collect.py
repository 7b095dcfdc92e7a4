"""Collect the facts that `corral-gateway doctor` checks."""

import asyncio
import contextlib
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import aiohttp
from redis.exceptions import (
    AuthenticationError,
    NoPermissionError,
    OutOfMemoryError,
    RedisError,
    ResponseError,
)

from corral.core.diagnosis.findings import Finding
from corral.core.errors import ConfigError
from corral.gateway import tokens
from corral.gateway.doctor.checks import (
    RedisFacts,
    SecretFacts,
    ServiceFacts,
    check_redis,
    check_secret,
    check_service,
    check_tasks,
    check_timeouts,
)
from corral.gateway.doctor.collect_tasks import collect_tasks
from corral.gateway.redis_connection import Stream, connect, run_command
from corral.gateway.relay import ADD, CONSUMER, GROUP
from corral.gateway.settings import GatewaySettings

if TYPE_CHECKING:
    import redis.asyncio

ASK_TIMEOUT_S: Final = 5.0
NO_SCRIPT: Final = "0" * 40
NOTHING: Final = "corral-gateway-doctor"  # a hash field that does not exist


async def diagnose(settings: GatewaySettings) -> list[Finding]:
    """Run every check."""
    findings = [
        check_secret(secret) for secret in await asyncio.to_thread(collect_secrets, settings)
    ]
    findings += check_tasks(await collect_tasks(settings), settings.limits)
    findings += check_timeouts(settings)
    findings += check_service(await collect_service(settings))
    for agent in settings.agents:
        findings += check_redis(await collect_redis(settings.stream(agent)))
    return findings


# ---- secrets --------------------------------------------------------------------------------


def collect_secrets(settings: GatewaySettings) -> list[SecretFacts]:
    """Inspect the token and password files. Blocks."""
    facts = []
    seen_tokens = set[str]()
    for name, path in settings.clients.items():
        try:
            token = tokens.read_token(name, path)
        except ConfigError as error:
            problem = error.message
        else:
            problem = f"{path} holds another client's token" if token in seen_tokens else ""
            seen_tokens.add(token)
        facts.append(_stat_secret(f"client {name}", path, problem))
    for agent, entry in settings.agents.items():
        try:
            problem = "" if settings.stream(agent).password() else f"{entry.password_file} is empty"
        except ConfigError as error:
            problem = error.message
        facts.append(_stat_secret(f"credential {agent}", entry.password_file, problem))
    return facts


def _stat_secret(check: str, path: Path, problem: str) -> SecretFacts:
    try:
        mode = path.stat().st_mode & 0o777
    except FileNotFoundError:
        return SecretFacts(check, str(path), missing=True)
    except OSError as error:
        return SecretFacts(check, str(path), trouble=f"{path}: {error.strerror}")
    return SecretFacts(check, str(path), mode, trouble=problem)


# ---- the service ----------------------------------------------------------------------------


async def collect_service(settings: GatewaySettings) -> ServiceFacts:
    socket = str(settings.socket)
    timeout = aiohttp.ClientTimeout(total=ASK_TIMEOUT_S)
    connector = aiohttp.UnixConnector(socket)
    try:
        async with aiohttp.ClientSession(connector=connector, timeout=timeout) as http:
            async with http.get("http://localhost/readyz") as answer:
                body: dict[str, Any] = await answer.json()
            # An empty request starts nothing, but shows whether the token is accepted.
            rpc = f"/a2a/{next(iter(settings.agents))}/"
            statuses = {name: await _post(http, settings, name, rpc) for name in settings.clients}
            accepted = [name for name, status in statuses.items() if status not in {None, 401}]
            commit_failed = False
            if accepted:
                commit_failed = await _post(http, settings, accepted[0], "/probe") == 503
    except (aiohttp.ClientError, OSError, ValueError) as error:
        reason = getattr(error, "strerror", None) or type(error).__name__
        return ServiceFacts(socket, trouble=str(reason))
    errors = {str(role): str(word) for role, word in body.get("trouble", {}).items()}
    refused = [name for name, status in statuses.items() if status == 401]
    return ServiceFacts(socket, legs=errors, refused=refused, commit_failed=commit_failed)


async def _post(
    http: aiohttp.ClientSession, settings: GatewaySettings, client: str, path: str
) -> int | None:
    """Return the status of an empty request, or None if the client's token file is unusable."""
    try:
        token = await asyncio.to_thread(tokens.read_token, client, settings.clients[client])
    except ConfigError:
        return None
    headers = {"Authorization": f"Bearer {token}"}
    async with http.post(f"http://localhost{path}", data=b"{}", headers=headers) as answer:
        return answer.status


# ---- redis ----------------------------------------------------------------------------------


def probes(stream: Stream) -> dict[str, Sequence[str | int]]:
    """Return each required command in a form that passes the ACL but has no effect."""
    inbox = stream.inbox
    outbox = stream.outbox
    sent = stream.sent
    commands: dict[str, Sequence[str | int]] = {
        "XADD": ("XADD", inbox, "NOMKSTREAM", "MAXLEN", "none", "*", "content", ""),
        "HGET": ("HGET", sent, NOTHING),
        "HKEYS": ("HKEYS", sent),
        "HSET": ("HSET", sent, NOTHING, "", "half a pair"),
        "HDEL": ("HDEL", sent, NOTHING),
        "SCRIPT LOAD": ("SCRIPT LOAD", ADD),
        "EVALSHA": ("EVALSHA", NO_SCRIPT, 2, inbox, sent),
        "XGROUP CREATE": ("XGROUP CREATE", outbox, GROUP, "none"),
        "XACK": ("XACK", outbox, GROUP, "0-0"),
        "XTRIM": ("XTRIM", outbox, "MINID", "=", "0-0"),
    }
    if stream.server.min_replicas:
        commands["WAIT"] = ("WAIT", 0, 1)
    return commands


async def collect_redis(stream: Stream) -> RedisFacts:
    where = stream.server.where
    try:
        async with asyncio.timeout(ASK_TIMEOUT_S):
            client = await connect(stream, timeout_s=ASK_TIMEOUT_S)
    except ConfigError as error:
        return RedisFacts(stream.agent, where, unreachable=error.message)
    except AuthenticationError:
        return RedisFacts(stream.agent, where, unauthorized=True)
    except (RedisError, OSError, TimeoutError) as error:
        if isinstance(error.__cause__, AuthenticationError):
            return RedisFacts(stream.agent, where, unauthorized=True)
        return RedisFacts(stream.agent, where, unreachable=str(error) or type(error).__name__)
    try:
        async with asyncio.timeout(ASK_TIMEOUT_S):
            return await _probe_commands(client, stream)
    except (RedisError, OSError, TimeoutError) as error:
        return RedisFacts(stream.agent, where, unreachable=type(error).__name__)
    finally:
        with contextlib.suppress(RedisError, OSError):
            await client.aclose()


async def _probe_commands(client: redis.asyncio.Redis, stream: Stream) -> RedisFacts:
    denied = []
    full = False
    has_group = True
    reading = ("XREADGROUP", "GROUP", GROUP, CONSUMER, "COUNT", 1, "STREAMS", stream.outbox, "0")
    for verb, words in {**probes(stream), "XREADGROUP": reading}.items():
        try:
            await run_command(client, *words)
        except NoPermissionError:
            denied.append(verb)
        except OutOfMemoryError:
            full = True
        except ResponseError as error:
            # Some probes are invalid on purpose, so other errors are expected.
            if str(error).startswith("NOGROUP"):
                has_group = False
    server = stream.server
    missing = 0
    if server.min_replicas and not denied:
        online = await run_command(client, "WAIT", server.min_replicas, server.replica_timeout_ms)
        missing = max(server.min_replicas - int(online), 0)
    return RedisFacts(
        stream.agent,
        server.where,
        denied=denied,
        full=full,
        group=has_group,
        replicas_missing=missing,
    )
