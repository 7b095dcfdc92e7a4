"""Derive a run's result from its exit status and output. No I/O."""

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

from corral.cowboy import attachments
from corral.cowboy.attachments import Attachment, AttachmentError
from corral.cowboy.runner.plan import OutputRules
from corral.cowboy.runner.protocol import REPLY_OUTCOMES, RunOutcome, RunResult

SIGKILL = 9
TAIL_MAX_BYTES = 4096

_CRASHES = frozenset({RunOutcome.EXIT_NONZERO, RunOutcome.AGENT_ERROR, RunOutcome.START_FAILED})


class Cause(StrEnum):
    """Why the runner ended a run itself."""

    KILL = "kill"
    TIMEOUT = "timeout"
    TOO_LARGE = "too_large"
    STOP = "stop"


@dataclass(frozen=True, slots=True)
class End:
    """The leader's exit: either a status or a signal.

    ``cause`` and ``note`` are set if the runner killed it, and ``start_error`` if the program could
    not be executed. ``went`` is false if it never received ``go``.
    """

    exit_status: int | None = None
    signal: int | None = None
    cause: Cause | None = None
    note: str = ""
    start_error: str | None = None
    went: bool = True


class _NotAReplyError(ValueError):
    pass


def classify(rules: OutputRules, end: End, output: bytes) -> RunResult:
    """Return a finished run's result. ``output`` is its captured standard output.

    A kill or timeout is ignored if the leader had already exited.
    """
    if not end.went:
        why = end.note or end.start_error or "exited before the start signal"
        return _without_reply(RunOutcome.KILLED, why, end)
    if end.start_error is not None:
        return _without_reply(RunOutcome.START_FAILED, end.start_error, end)
    if end.signal == SIGKILL and end.cause in {Cause.KILL, Cause.STOP}:
        return _without_reply(RunOutcome.KILLED, end.note, end)
    if end.signal == SIGKILL and end.cause is Cause.TIMEOUT:
        return _without_reply(RunOutcome.TIMEOUT, end.note, end)
    if len(output) > rules.read_max_bytes:
        return _too_large(rules, end)
    if end.signal is not None:
        return _without_reply(RunOutcome.EXIT_NONZERO, f"signal {end.signal}", end)
    if end.exit_status != 0:
        return _without_reply(RunOutcome.EXIT_NONZERO, f"exit status {end.exit_status}", end)
    return _reply(rules, end, output)


def with_attachments(
    rules: OutputRules, result: RunResult, more: Sequence[Attachment]
) -> RunResult:
    """Add attachments to a reply. If they exceed a limit, the result is `reply_too_large`."""
    if not more:
        return result
    items = [*attachments.decode(result.attachments), *more]
    field = attachments.encode(items)
    fits = attachments.fits(field, result.reply, rules.attachments_max_bytes)
    if not fits or len(items) > attachments.COUNT_MAX:
        return attachments_too_large(rules)
    return replace(result, attachments=field)


def attachments_too_large(rules: OutputRules) -> RunResult:
    limit = f"{attachments.COUNT_MAX} items or {rules.attachments_max_bytes} bytes"
    return _without_reply(RunOutcome.REPLY_TOO_LARGE, f"attachments of more than {limit}", End())


def diagnosed(
    result: RunResult, stdout: bytes, stderr: bytes, exceeded: Callable[[], str | None]
) -> RunResult:
    """Add the output's tails to a failed result, and name the resource limit that was hit."""
    if result.outcome in {RunOutcome.COMPLETED, RunOutcome.INPUT_REQUIRED} and not result.blank:
        return result
    if result.outcome in _CRASHES and (limit := exceeded()):
        result = replace(result, outcome=RunOutcome.LIMIT_EXCEEDED, detail=limit)
    if result.outcome != RunOutcome.FAILED:  # there, stdout was the reply
        result = replace(result, stdout_tail=stdout[-TAIL_MAX_BYTES:])
    return replace(result, stderr_tail=stderr[-TAIL_MAX_BYTES:])


def _reply(rules: OutputRules, end: End, output: bytes) -> RunResult:
    try:
        outcome, text, attached = _envelope(output) if rules.envelope else _plain(output)
    except (_NotAReplyError, AttachmentError) as error:
        return _without_reply(RunOutcome.OUTPUT_INVALID, str(error), end)
    if len(text) > rules.reply_max_bytes:
        return _too_large(rules, end)
    return with_attachments(rules, RunResult(outcome, text, "", end.went), attached)


def _plain(output: bytes) -> tuple[RunOutcome, bytes, list[Attachment]]:
    _decoded(output)
    return RunOutcome.COMPLETED, output, []


def _envelope(output: bytes) -> tuple[RunOutcome, bytes, list[Attachment]]:
    try:
        value = json.loads(_decoded(output), object_pairs_hook=_once_each)
    except (ValueError, RecursionError) as error:
        if isinstance(error, _NotAReplyError):
            raise
        raise _NotAReplyError("not JSON") from error
    if not isinstance(value, dict) or value.keys() - {"attachments"} != {"state", "text"}:
        raise _NotAReplyError("expected an object with the keys state and text")
    state, text = value["state"], value["text"]
    if not isinstance(state, str) or state not in REPLY_OUTCOMES:
        raise _NotAReplyError("state: expected completed, input_required or failed")
    if not isinstance(text, str):
        raise _NotAReplyError("text: expected a string")
    attached = attachments.from_json(value.get("attachments", []))
    try:
        return RunOutcome(state), text.encode("utf-8"), attached
    except UnicodeEncodeError as error:
        raise _NotAReplyError("text: has a lone surrogate") from error


def _once_each(pairs: list[tuple[str, object]]) -> dict[str, object]:
    fields = dict(pairs)
    if len(fields) != len(pairs):
        raise _NotAReplyError("a key is repeated")
    return fields


def _decoded(output: bytes) -> str:
    try:
        return output.decode("utf-8")
    except UnicodeDecodeError as error:
        raise _NotAReplyError("not UTF-8") from error


def _too_large(rules: OutputRules, end: End) -> RunResult:
    detail = f"more than {rules.reply_max_bytes} bytes"
    return _without_reply(RunOutcome.REPLY_TOO_LARGE, detail, end)


def _without_reply(outcome: RunOutcome, detail: str, end: End) -> RunResult:
    return RunResult(outcome, b"", detail, end.went)
