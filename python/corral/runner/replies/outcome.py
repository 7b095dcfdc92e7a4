"""Derive a run's result from its exit status and output. No I/O."""

import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any

from corral.core.wire import attachments
from corral.core.wire.attachments import Attachment, AttachmentError
from corral.core.wire.status_facts import NO_FAILURE, Failure
from corral.runner.protocol.messages import REPLY_OUTCOMES, RunOutcome, RunResult
from corral.runner.protocol.plan import OutputRules
from corral.runner.replies.redaction import Secrets, add_withheld_note

SIGKILL = 9
TAIL_MAX_BYTES = 4096
FOLDER_MISSING = "its working directory is missing or unusable; ask the operator"

_CRASHES = frozenset({RunOutcome.EXIT_NONZERO, RunOutcome.AGENT_ERROR, RunOutcome.START_FAILED})


class AgentError(Exception):
    """A prompt failed. `detail` goes to the sender, `diagnosis` only to the operator."""

    def __init__(
        self,
        outcome: RunOutcome,
        detail: str = "",
        diagnosis: str = "",
        failure: Failure = NO_FAILURE,
    ) -> None:
        super().__init__(detail)
        self.outcome = outcome
        self.detail = detail
        self.diagnosis = diagnosis
        self.failure = failure

    def build_notice(self) -> RunResult:
        return RunResult(self.outcome, b"", self.detail, went=True, failure=self.failure)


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


class _NotAReplyError(Exception):
    pass


def notice(outcome: RunOutcome, detail: str = "", *, went: bool = True) -> RunResult:
    """Return a result without a reply. The daemon words it as a notice to the sender."""
    return RunResult(outcome, b"", detail, went)


def add_facts(result: RunResult, **facts: Any) -> RunResult:
    """Return the result with these fields of its failure changed."""
    return replace(result, failure=replace(result.failure, **facts))


def classify(rules: OutputRules, end: End, output: bytes) -> RunResult:
    """Return a finished run's result. ``output`` is its captured standard output.

    A kill or timeout is ignored if the leader had already exited.
    """
    if not end.went:
        why = end.note or end.start_error or "exited before the start signal"
        return notice(RunOutcome.KILLED, why, went=False)
    if end.start_error is not None:
        return notice(RunOutcome.START_FAILED, end.start_error)
    if end.signal == SIGKILL and end.cause in {Cause.KILL, Cause.STOP}:
        return notice(RunOutcome.KILLED, end.note)
    if end.signal == SIGKILL and end.cause is Cause.TIMEOUT:
        return notice(RunOutcome.TIMEOUT, end.note)
    if len(output) > rules.read_max_bytes:
        return reply_too_large(rules)
    if end.signal is not None:
        return notice(RunOutcome.EXIT_NONZERO, f"signal {end.signal}")
    if end.exit_status != 0:
        return notice(RunOutcome.EXIT_NONZERO, f"exit status {end.exit_status}")
    return _parse_reply(rules, output)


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


def redact_reply(rules: OutputRules, result: RunResult, secrets: Secrets) -> RunResult:
    """Replace the secrets in a reply, and withhold files that have any. The limits apply again."""
    if not secrets.longest_bytes:
        return result
    text = result.reply
    items = []
    for item in attachments.decode(result.attachments):
        if secrets.is_in_file(item):
            text = add_withheld_note(text, item.name)
        else:
            items.append(secrets.redact_attachment(item))
    text = secrets.redact(text)
    if len(text) > rules.reply_max_bytes:
        return reply_too_large(rules)
    return with_attachments(rules, replace(result, reply=text, attachments=b""), items)


def reply_too_large(rules: OutputRules) -> RunResult:
    return notice(RunOutcome.REPLY_TOO_LARGE, f"more than {rules.reply_max_bytes} bytes")


def attachments_too_large(rules: OutputRules) -> RunResult:
    limit = f"{attachments.COUNT_MAX} items or {rules.attachments_max_bytes} bytes"
    return notice(RunOutcome.REPLY_TOO_LARGE, f"attachments of more than {limit}")


def add_diagnostics(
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


def _parse_reply(rules: OutputRules, output: bytes) -> RunResult:
    parse = _parse_envelope if rules.envelope else _parse_plain
    try:
        outcome, text, attached = parse(output)
    except (_NotAReplyError, AttachmentError) as error:
        return notice(RunOutcome.OUTPUT_INVALID, str(error))
    if len(text) > rules.reply_max_bytes:
        return reply_too_large(rules)
    return with_attachments(rules, RunResult(outcome, text, "", went=True), attached)


def _parse_plain(output: bytes) -> tuple[RunOutcome, bytes, list[Attachment]]:
    _decode_utf8(output)
    return RunOutcome.COMPLETED, output, []


def _parse_envelope(output: bytes) -> tuple[RunOutcome, bytes, list[Attachment]]:
    try:
        value = json.loads(_decode_utf8(output), object_pairs_hook=_reject_repeated_keys)
    except (ValueError, RecursionError) as error:
        raise _NotAReplyError("not JSON") from error
    if not isinstance(value, dict) or value.keys() - {"attachments"} != {"state", "text"}:
        raise _NotAReplyError("expected an object with the keys state and text")
    state = value["state"]
    text = value["text"]
    if not isinstance(state, str) or state not in REPLY_OUTCOMES:
        raise _NotAReplyError("state: expected completed, input_required or failed")
    if not isinstance(text, str):
        raise _NotAReplyError("text: expected a string")
    attached = attachments.from_json(value.get("attachments", []))
    try:
        return RunOutcome(state), text.encode("utf-8"), attached
    except UnicodeEncodeError as error:
        raise _NotAReplyError("text: has a lone surrogate") from error


def _reject_repeated_keys(pairs: list[tuple[str, object]]) -> dict[str, object]:
    fields = dict(pairs)
    if len(fields) != len(pairs):
        raise _NotAReplyError("a key is repeated")
    return fields


def _decode_utf8(output: bytes) -> str:
    try:
        return output.decode("utf-8")
    except UnicodeDecodeError as error:
        raise _NotAReplyError("not UTF-8") from error
