"""A run that wakes a live session through TAMQ instead of starting a process.

The session sends its reply to the daemon with `cowboy reply`. The run's outcomes are:

- ``killed``: the daemon ended it after a reply or a cancellation.
- ``timeout``: no reply in time; ``detail`` says whether a session was shown the wake.
- ``start_failed``: TAMQ refused or failed the wake before any session was shown it.
- ``session_ended``: a session that may have seen the wake is gone, which interrupts the turn.

A wake may wait `turn_timeout_s` for its session, which then has the whole timeout to reply.

The idempotency key is the turn and attempt, so the wake is safe to resend after a lost response, a
runner restart, or the exit of a session that never saw it. Ending the run acknowledges the wake in
TAMQ, which prevents further delivery.
"""

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from typing import Any, Final

from corral.core import logs
from corral.core.backoff import Backoff
from corral.core.clock import mono_s
from corral.core.crashpoints import crashpoint, register
from corral.core.wire.waits import STARTED, Wait
from corral.runner.protocol.messages import (
    PrepareRequest,
    Progress,
    RunOutcome,
    RunPhase,
    RunResult,
)
from corral.runner.protocol.plan import TamqPlan
from corral.runner.replies.outcome import Cause, notice
from corral.runner.runs.base_run import BaseRun
from corral.runner.runs.tamq_client import RequestError, is_live, send_request
from corral.runner.tasks import report_errors

WAKE_SENDING = register("runner.wake.sending", "the start is recorded; the wake is not sent")
WAKE_SENT = register("runner.wake.sent", "TAMQ has admitted the wake; not recorded")
WAKE_WITHDRAWN = register("runner.wake.withdrawn", "the wake is withdrawn; no result is held")

CLIENT_ID: Final = "cowboy"
WITHDRAW_MAX_S: Final = 10.0
POLL_AGAIN_S: Final = 0.3  # after a poll that did not find the session
MISSED_POLLS_MAX: Final = 2  # in a row; then the session counts as ended
SHOWN_MAX_BYTES: Final = 128  # per sender and channel, in a message's header line
RETRY_INITIAL_S: Final = 0.1
RETRY_MAX_S: Final = 5.0

# Transient refusals, in addition to those that TAMQ marks as retryable.
_TRANSIENT: Final = frozenset({"ambiguous_endpoint", "idempotency_conflict"})
_SHOWN: Final = frozenset({"awaiting_ack", "injected", "acknowledged"})
# Reasons for a failed attempt that certainly wrote nothing. Otherwise the outcome is unknown.
_NOT_WRITTEN: Final = frozenset({"line_too_long"})

_log = logs.get("cowboy.runner")


class TamqRun(BaseRun):
    """One wake. After a shutdown, the next runner resends it."""

    def __init__(
        self,
        plan: TamqPlan,
        request: PrepareRequest,
        on_over: Callable[[], None],
        on_progress: Callable[[Progress], None] = lambda _: None,
    ) -> None:
        super().__init__(on_over)
        self._plan = plan
        self._request = request
        self._wake = build_wake(plan, request)
        self._deadline_s = mono_s() + plan.turn_timeout_s - request.waited_ms / 1000
        self._on_progress = on_progress
        self._is_waiting = False  # at the last poll, no session had been shown the wake
        self._end_requested = asyncio.Event()
        self._withdrawing = False
        self._message: str | None = None  # TAMQ's message id
        self._possibly_sent = request.waited_ms > 0  # a wake may exist whose response was lost
        self._missed = 0  # consecutive polls that did not find the session
        self._task: asyncio.Task[None] | None = None
        self._retry = Backoff(RETRY_INITIAL_S, RETRY_MAX_S)

    @property
    def ending(self) -> bool:
        return self._cause is not None or self._withdrawing

    def go(self) -> None:
        self.phase = RunPhase.RUNNING
        self._task = report_errors(asyncio.get_running_loop().create_task(self._run()))

    def end(self, cause: Cause, note: str) -> None:
        """End the run, unless it is already ending."""
        if self.ending:
            return
        self._cause = cause
        self._note = note
        self._end_requested.set()
        if self._task is None:  # never started
            self._finish(notice(RunOutcome.KILLED, note, went=False))

    async def _run(self) -> None:
        result = await self._wait_for_result()
        self._withdrawing = True
        if result is not None:
            unshown = await self._withdraw()
            crashpoint(WAKE_WITHDRAWN)
            if unshown and result.outcome == RunOutcome.TIMEOUT:
                detail = f"{result.detail}; no session was shown it"
                result = notice(RunOutcome.TIMEOUT, detail)
        self._finish(result)

    async def _wait_for_result(self) -> RunResult | None:
        """Return the result, or None on shutdown, which leaves the wake to the next runner."""
        while True:
            if self._cause is Cause.STOP:
                return None
            if self._cause is not None:
                return notice(RunOutcome.KILLED, self._note)
            if mono_s() >= self._deadline_s:
                after = f"after {self._plan.turn_timeout_s:g} s"
                return notice(RunOutcome.TIMEOUT, after)
            result, delay_s = await self._send_or_poll()
            if result is not None:
                return result
            await self._sleep(delay_s)

    async def _send_or_poll(self) -> tuple[RunResult | None, float]:
        """Send or poll the wake. Returns the result, if any, and the delay until the next step."""
        try:
            if self._message is None:
                await self._send()
                result = None
            else:
                result = await self._poll(self._message)
        except RequestError as error:
            result = self._classify_refusal(error)
            if result is None and not (self._message or self._possibly_sent):
                self._report_phase(Wait.AGENT)
            return result, self._retry.next_s()
        self._retry.reset()
        delay_s = POLL_AGAIN_S if self._missed else self._plan.watch_s
        return result, delay_s

    async def _sleep(self, delay_s: float) -> None:
        left_s = max(self._deadline_s - mono_s(), 0.0)
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self._end_requested.wait(), min(delay_s, left_s))

    # ------------------------------------------------------------ TAMQ

    async def _send(self) -> None:
        """Send the wake idempotently. TAMQ rebinds it if its session ended without seeing it."""
        crashpoint(WAKE_SENDING)
        try:
            response = await send_request(self._plan.socket, self._wake)
        except RequestError as error:
            if error.code == "idempotency_conflict":
                await self._adopt_stored_text()
            raise
        crashpoint(WAKE_SENT)
        self._message = str(response["message_id"])
        _log.info(
            "wake_sent",
            turn_id=self._request.turn,
            attempt=self._request.attempt,
            message_id=self._message,
            deduplicated=response.get("deduplicated"),
        )

    async def _adopt_stored_text(self) -> None:
        """Resend the text that TAMQ has for this wake, which another release worded differently."""
        self._possibly_sent = True
        if message := await self._find_message_id():
            stored = await send_request(self._plan.socket, {"op": "message", "message_id": message})
            if stored.get("body"):
                self._wake["body"] = stored["body"]

    async def _poll(self, message: str) -> RunResult | None:
        """Poll the wake. Returns a result once no session can reply."""
        receipt = await send_request(self._plan.socket, {"op": "message", "message_id": message})
        if not possibly_shown(receipt):
            if receipt["state"] == "failed":
                why = f"tamq gave up: {receipt.get('last_failure_reason')}"
                return notice(RunOutcome.START_FAILED, why)
            if receipt.get("waiting_reason") == "endpoint_gone":
                self._report_phase(Wait.AGENT)
                await self._send()
            else:
                self._report_phase(Wait.BUSY)
            return None
        if self._is_waiting:  # the session has just seen it, and gets the whole timeout
            self._deadline_s = mono_s() + self._plan.turn_timeout_s
            self._report_phase(STARTED)
        live = await is_live(self._plan.socket, str(receipt["endpoint_id"]))
        self._missed = 0 if live else self._missed + 1
        if self._missed < MISSED_POLLS_MAX:
            return None
        return notice(RunOutcome.SESSION_ENDED, "the session ended")

    def _report_phase(self, phase: str) -> None:
        """Report a wait at every poll, because the daemon drops it when it reconnects."""
        self._is_waiting = phase != STARTED
        request = self._request
        self._on_progress(Progress(request.turn, request.attempt, b"", b"", phase=phase))

    def _classify_refusal(self, error: RequestError) -> RunResult | None:
        """Return a result only if the wake certainly was not and will not be admitted."""
        if error.doubtful:
            self._possibly_sent = True
        is_transient = error.retryable or error.code in _TRANSIENT
        if is_transient or self._message or self._possibly_sent:
            _log.info("wake_waits", turn_id=self._request.turn, why=error.code)
            return None
        return notice(RunOutcome.START_FAILED, f"tamq refused: {error.code}")

    async def _withdraw(self) -> bool:
        """Withdraw the wake, retrying briefly. True if it was certainly never shown."""
        until_s = mono_s() + WITHDRAW_MAX_S
        backoff = Backoff(RETRY_INITIAL_S, RETRY_MAX_S)
        while self._message is not None or self._possibly_sent:
            try:
                return await self._acknowledge()
            except RequestError as error:
                if not error.retryable or mono_s() >= until_s:
                    _log.warning("wake_not_withdrawn", turn_id=self._request.turn, why=error.code)
                    return False
            await asyncio.sleep(backoff.next_s())
        return True

    async def _acknowledge(self) -> bool:
        """Acknowledge the wake. True if TAMQ had made no attempt to deliver it."""
        message = self._message or await self._find_message_id()
        if message is None:
            return False  # a send without a response may still take effect
        receipt = await send_request(self._plan.socket, {"op": "ack", "message_id": message})
        return receipt["state_before"] == "pending" and not receipt["attempts_total"]

    async def _find_message_id(self) -> str | None:
        """Return the message id of this attempt's wake, if TAMQ has one."""
        query = {"op": "history", "client_id": CLIENT_ID, "correlation_id": self._request.turn}
        page = await send_request(self._plan.socket, {**query, "limit": 100})
        key = idempotency_key(self._request)
        for message in page["messages"]:
            if message["idempotency_key"] == key:
                message_id: str = message["message_id"]
                return message_id
        return None


def possibly_shown(receipt: Mapping[str, Any]) -> bool:
    """False only if it is certain that no session was shown the message."""
    attempts = receipt.get("attempts") or []
    if receipt["state"] in _SHOWN:
        return True
    return any(attempt.get("reason") not in _NOT_WRITTEN for attempt in attempts)


def idempotency_key(request: PrepareRequest) -> str:
    """Return the wake's idempotency key."""
    return f"{request.turn}#{request.attempt}"


def build_wake(plan: TamqPlan, request: PrepareRequest) -> dict[str, object]:
    """Build the deterministic `send` request. Invalid UTF-8 and NUL become U+FFFD."""
    return {
        "op": "send",
        "client_id": CLIENT_ID,
        "idempotency_key": idempotency_key(request),
        "correlation_id": request.turn,
        "provenance": CLIENT_ID,
        "sender_repo": "local",
        "target_repo": plan.repo,
        "metadata": {"turn_id": request.turn, "attempt": request.attempt},
        "body": _format_body(request),
    }


def _format_body(request: PrepareRequest) -> str:
    parts = [f"Turn {request.turn}"]
    for name, value in (("from", request.sender), ("in", request.channel)):
        if value:
            parts.append(f"{name} {_format_field(value)}")
    instruction = (
        "Answer with corral's MCP tool reply, which needs no approval. "
        f"Only if you lack it: cowboy reply {request.turn} --file FILE"
    )
    lines = [", ".join(parts) + ".", instruction]
    if request.resumed:
        lines.append("An earlier session was interrupted on this turn: it may be partly done.")
    content = request.prompt.decode(errors="replace").replace("\0", "\ufffd")
    return "\n".join([*lines, "", content])


def _format_field(value: bytes) -> str:
    """Format a field as one printable line, truncated to its limit."""
    text = "".join(
        character if character.isprintable() else " "
        for character in value.decode(errors="replace")
    )
    return text.encode()[:SHOWN_MAX_BYTES].decode(errors="ignore")
