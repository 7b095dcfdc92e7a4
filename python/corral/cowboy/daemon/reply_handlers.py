"""Accept replies from live sessions on `reply.sock`.

A reply is committed before it is acknowledged. The turn keeps its digest, so a retry is safe.
"""

import base64
import binascii
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, ClassVar, Final

from corral.core import logs
from corral.core.crashpoints import crashpoint
from corral.core.errors import UsageError
from corral.core.ids import hex_id
from corral.cowboy import crashpoints
from corral.cowboy.config import TamqRunner
from corral.cowboy.daemon.control_handlers import ControlHandlers
from corral.cowboy.daemon.state import LedgerState
from corral.cowboy.domain import REPLY_OUTCOMES, Outcome, State
from corral.cowboy.turn import Turn

MARK_HEX: Final = 16

_log = logs.get("cowboy.replying")


class TurnOverError(UsageError):
    """The reply was rejected because the turn has ended, is held or has not started."""

    code: ClassVar[str] = "turn_not_waiting"


class ReplyHandlers:
    """The handler of `reply.sock`. Runs in the daemon's event loop."""

    def __init__(self, daemon: LedgerState, operations: ControlHandlers) -> None:
        self._daemon = daemon
        self._operations = operations

    def table(self) -> dict[str, Callable[[Mapping[str, Any]], Awaitable[Mapping[str, object]]]]:
        return {"reply": self.reply}

    async def reply(self, request: Mapping[str, Any]) -> dict[str, object]:
        """Accept a turn's reply. `repeated` is true if the same reply was already accepted."""
        engine, turn_id = self._operations.find_engine(request)
        runner = engine.config.runner
        if not isinstance(runner, TamqRunner):
            raise UsageError(
                f"turns of {engine.name} are answered by their own program",
                hint='this command needs a source whose runner is "tamq"',
            )
        outcome, body = parse_reply(request, runner.reply_max_bytes)
        # The digest becomes the turn's `detail`, by which a retry is recognised.
        mark = f"reply {hex_id('cowboy/reply/1', turn_id, outcome, body, length=MARK_HEX)}"
        stored = await engine.find_committed_turn(turn_id)
        if stored.detail == mark and stored.state not in (State.DISPATCHED, State.INTERRUPTED):
            return {"turn_id": turn_id, "repeated": True, "state": stored.state}
        crashpoint(crashpoints.ANSWER)

        def answer() -> None:
            machine = engine.machine
            turn = machine.turns.by_id.get(turn_id)
            if turn is None or turn.state is not State.DISPATCHED:
                raise _turn_over_error(turn or stored)
            machine.record_session_reply(turn, outcome, body, mark)

        await engine.run_command(answer)
        _log.info("answered", turn_id=turn_id, outcome=outcome, reply_bytes=len(body))
        return {"turn_id": turn_id, "repeated": False, "state": State.REPLYING}


def parse_reply(request: Mapping[str, Any], max_bytes: int) -> tuple[Outcome, bytes]:
    outcome = request.get("outcome", Outcome.COMPLETED)
    if outcome not in REPLY_OUTCOMES:
        raise UsageError(f"outcome is one of {', '.join(sorted(REPLY_OUTCOMES))}")
    try:
        body = base64.b64decode(request.get("body", ""), validate=True)
        body.decode()
    except binascii.Error, TypeError, ValueError:
        raise UsageError("a reply must be UTF-8 text") from None
    if len(body) > max_bytes:
        raise UsageError(
            f"the reply has {len(body)} bytes; the limit is {max_bytes}",
            hint="shorten it, or raise reply_max_bytes of the source's runner",
        )
    return Outcome(outcome), body


def _turn_over_error(turn: Turn) -> TurnOverError:
    if turn.state is State.RECEIVED:
        text = "was not handed to a session yet"
        hint = "wait for its wake"
    elif turn.state is State.HELD or turn.intent is State.HELD:
        text = "is held: its session had ended"
        hint = "an operator decides: cowboy turns release"
    else:
        text = f"has ended ({turn.outcome})"
        hint = "its sender was notified; send a new message"
    return TurnOverError(
        f"{turn.id} {text}; this reply was rejected", hint=hint, ids={"turn_id": turn.id}
    )
