"""Accept `cowboy post` on `reply.sock`: a message to a conversation, outside any reply.

A post is committed before it is acknowledged. Its turn keeps a digest of its key, so a retry is
safe.
"""

import asyncio
import hmac
import importlib
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, ClassVar

from corral.core import logs
from corral.core.crashpoints import crashpoint
from corral.core.errors import UnavailableError, UsageError
from corral.core.ids import digest
from corral.core.sqlite import SqliteReader
from corral.core.wire import attachments, push_line
from corral.cowboy import crashpoints
from corral.cowboy.config import AcpRunner
from corral.cowboy.daemon.control_handlers import ControlHandlers
from corral.cowboy.daemon.lookup_handlers import SQL
from corral.cowboy.daemon.reply_handlers import parse_reply
from corral.cowboy.daemon.state import LedgerState
from corral.cowboy.engine import late_turns
from corral.cowboy.engine.engine import Engine
from corral.runner.protocol import late
from corral.runner.protocol.messages import RunOutcome, RunResult
from corral.runner.protocol.names import session_id

Request = Mapping[str, Any]

_log = logs.get("cowboy.replying")


class PostLimitError(UsageError):
    """The channel has had `late_per_hour_max` posts in the last hour."""

    code: ClassVar[str] = "post_limit"


class PostHandlers:
    """Runs in the daemon's event loop."""

    def __init__(self, daemon: LedgerState, operations: ControlHandlers) -> None:
        self._daemon = daemon
        self._operations = operations
        self._rates: dict[tuple[str, bytes | None], late.RateLimit] = {}

    def table(self) -> dict[str, Callable[[Request], Awaitable[Mapping[str, object]]]]:
        return {"post": self.post}

    async def post(self, request: Request) -> dict[str, object]:
        """Post to the channel of `turn_id`, or to `channel` of `source`, once for each `key`."""
        engine, route = await self._find_route(request)
        await self._check_proof(engine, route, str(request.get("proof")))
        result = _parse_post(engine, request)
        key = request.get("key")
        if not isinstance(key, str) or not key or not key.isprintable():
            raise UsageError("the key must be printable text")
        identity = digest("cowboy/post/1", route.channel or b"", key)
        rate = self._find_rate(engine, route)
        now_s = self._daemon.clock.mono_s()
        response: dict[str, object] = {"repeated": True}
        crashpoint(crashpoints.POST_RECEIVED)

        def record() -> None:
            machine = engine.machine
            ledger = engine.ledger
            if identity[:16] in machine.batch.said:  # this tick has it, but the ledger not yet
                return
            is_stored, _ = ledger.same_message(identity)
            if is_stored:
                return
            _check_limits(engine, rate.delay_s(now_s))
            row = ledger.next_row()
            turn_id = late.turn_id(machine.agent, machine.source, machine.batch.now_ms, row)
            late_turns.add_turn(machine, row, turn_id, route, result, identity)
            rate.record(now_s)
            response.update(repeated=False, turn_id=turn_id)

        await engine.run_command(record)
        _log.info("posted", reply_bytes=len(result.reply), **response)
        return response

    async def _check_proof(self, engine: Engine, route: late.Route, proof: str) -> None:
        """The key itself is the operator's proof, because no sandbox can read it."""
        agent = self._daemon.agent
        path = self._daemon.settings.runtime_path(agent) / late.POST_KEY_FILE
        key = await asyncio.to_thread(late.read_post_key, path)
        own = late.sign_session(key, session_id(agent, engine.name, route.channel or b""))
        given = proof.encode(errors="replace")
        if key and not any(hmac.compare_digest(given, valid.encode()) for valid in (own, key)):
            raise UsageError(
                "this agent can post only to its own conversation",
                hint=f"keep the variable {late.POST_PROOF_VARIABLE}, and leave out --turn",
            )

    async def _find_route(self, request: Request) -> tuple[Engine, late.Route]:
        """Only a conversation that the ledger knows can be posted to."""
        if "turn_id" in request:
            engine, turn_id = self._operations.find_engine(request)
            turn = await engine.find_turn(turn_id)
            return engine, late.Route(turn.sender, turn.channel, turn.thread)
        source = str(request.get("source"))
        channel = str(request.get("channel"))
        await asyncio.to_thread(importlib.import_module, "aiosqlite")  # reads files
        async with SqliteReader(self._daemon.settings.ledger_path(self._daemon.agent)) as reader:
            rows = await reader.fetch(
                SQL["newest_route"], (source, channel.encode(errors="replace"))
            )
        if not rows or source not in self._daemon.engines:
            raise UsageError(
                f"source {source[:40]!r} has no turn in that channel",
                hint="ended turns are purged after retention_h",
            )
        return self._daemon.engines[source], late.Route(*rows[0])

    def _find_rate(self, engine: Engine, route: late.Route) -> late.RateLimit:
        """Return the channel's rate limit, and purge the expired ones."""
        now_s = self._daemon.clock.mono_s()
        key = (engine.name, route.channel)
        rate = self._rates.get(key) or late.RateLimit(engine.config.late_per_hour_max)
        self._rates = {
            channel: limit for channel, limit in self._rates.items() if not limit.is_expired(now_s)
        }
        return self._rates.setdefault(key, rate)


def _parse_post(engine: Engine, request: Request) -> RunResult:
    config = engine.config
    if not config.late_output:
        raise UsageError(
            f"source {engine.name} does not accept posts",
            hint='set "late_output": true in its sources.json, if its outbox reader supports that',
        )
    _, body = parse_reply({"body": request.get("body", "")}, config.runner.reply_max_bytes)
    try:
        field = attachments.encode(attachments.from_json(request.get("attachments", [])))
    except attachments.AttachmentError as error:
        raise UsageError(str(error)) from None
    if len(field) > config.attachments_max_bytes:
        raise UsageError(f"the files exceed attachments_max_bytes ({config.attachments_max_bytes})")
    if push_line.has_imitation(body) or (body.strip() and _has_token(engine)):
        body = b"(All of this message is the agent's own text.)\n\n" + body
    result = RunResult(RunOutcome.COMPLETED, body, "", went=True, attachments=field)
    if result.blank:
        raise UsageError("the post is empty")
    return result


def _has_token(engine: Engine) -> bool:
    """Whether the source's replies can end with Corral's line, which a post must not pass for."""
    runner = engine.config.runner
    if not isinstance(runner, AcpRunner):
        return False
    return any(project.token_env for project in runner.projects.values())


def _check_limits(engine: Engine, delay_s: float) -> None:
    if delay_s:
        limit = engine.config.late_per_hour_max
        raise PostLimitError(
            f"this channel has reached its limit of {limit} posts an hour (late_per_hour_max)",
            hint=f"retry in {delay_s:.0f} s",
        )
    if not late_turns.has_room(engine.machine):
        raise UnavailableError("too much output is waiting for Redis", hint="retry later")
