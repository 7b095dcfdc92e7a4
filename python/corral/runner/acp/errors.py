"""Find the kind of an agent's error, and word it for the sender. Its own text may hold secrets."""

import math
import re
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from corral.core.clock import wall_ms
from corral.core.failures import classifier, texts
from corral.core.failures.kinds import Cure, Kind, find_cure
from corral.core.shapes import as_object
from corral.core.wire.status_facts import NO_FAILURE, Failure
from corral.core.wire.values import TIME_MAX_MS
from corral.runner.acp import quotas
from corral.runner.acp.reviews import ReviewWatch
from corral.runner.network import api_errors
from corral.runner.protocol.messages import RunOutcome, RunResult
from corral.runner.replies.outcome import AgentError, add_facts
from corral.runner.vendors.registry import VENDORS, find_vendor

LOGIN = texts.CAUSES[Kind.LOGIN]
WAIT_MIN_S = 60  # no retry comes sooner, so a shorter wait is not worth naming
_LIMIT_NAMES = {"five_hour|session limit": "session usage", "seven_day|weekly": "weekly usage"}


class LoginRequiredError(AgentError):
    """The agent has no usable credentials."""


class NotFoundError(AgentError):
    """The agent does not have the session or file that a request names."""


def describe_login(agent_name: str) -> str:
    """`agent_name` is the name in the agent's response to `initialize`."""
    return f"{texts.CAUSES[Kind.LOGIN]}; the operator must {find_vendor(agent_name).login_step}"


def adapt_to_sandbox(error: AgentError) -> AgentError:
    """A login in the user's own home would not reach the agent."""
    if error.failure.kind == Kind.LOGIN:
        error.detail = f"{LOGIN}; the operator must set its key, or run `corral sandbox --login`"
    return error


def allow_retry(result: RunResult) -> RunResult:
    """Mark a model's error as a safe stop, if waiting can cure it."""
    if find_cure(result.failure.kind) is Cure.PERSON:
        return result
    return add_facts(result, safe_stop_ms=wall_ms())


def add_progress(result: RunResult, *, has_ended_call: bool) -> RunResult:
    """Say whether the failed turn made progress. An outage of the review has its own measure."""
    if result.failure.kind == Kind.REVIEW_OUTAGE:
        return result
    return add_facts(result, made_progress=has_ended_call)


class ErrorSigns:
    """What is known about an agent's latest error, apart from its text.

    `time_zone` is the agent's `TZ`. Its key proxy records the API's errors in `proxy_file`.
    """

    def __init__(self, time_zone: str = "", proxy_file: Path | None = None) -> None:
        self.quota: object = None  # sent only when it changes, so it outlasts a prompt
        self.provider_code = ""
        self.reviews = ReviewWatch()
        self._time_zone = time_zone
        self._proxy_file = proxy_file
        self._limit: tuple[str, object] = ("", None)

    def begin_prompt(self) -> None:
        self._limit = ("", None)
        self.provider_code = ""
        self.reviews = ReviewWatch()
        self.drop_api_errors()

    def drop_api_errors(self) -> None:
        """Forget what the proxy has seen, because it is not about the next error."""
        api_errors.take_errors(self._proxy_file)

    def update(self, update: dict[str, Any]) -> None:
        self.reviews.update(update)
        for vendor in VENDORS:
            self._limit = vendor.read_limit(update) or self._limit

    def take_review_error(self) -> AgentError | None:
        """Return an error if the turn's last calls lacked a review, and waiting can cure that."""
        review = self.reviews.take_failure()
        if review is None:
            return None
        cause, failure = self.explain(review.error, None, "")
        cure = find_cure(failure.kind)
        if cure is Cure.PERSON:
            return None  # the model's answer says more than a notice could
        if cure is Cure.BACK_OFF:
            cause = texts.CAUSES[Kind.REVIEW_OUTAGE]
            failure = replace(failure, kind=Kind.REVIEW_OUTAGE, made_progress=review.made_progress)
        return AgentError(RunOutcome.AGENT_ERROR, cause, review.error, failure)

    def explain(self, error: str, data: object, agent_name: str) -> tuple[str, Failure]:
        """Return the cause for the sender, and the same as data."""
        if missing := explain_missing_program(error):
            return missing, NO_FAILURE
        error = error[: classifier.SEARCHED_MAX_CHARS]
        codes = [vendor.read_error_code(error, as_object(data)) for vendor in VENDORS]
        code = " ".join([*codes, self.provider_code]).strip()
        seen = api_errors.take_errors(self._proxy_file)
        kind = classifier.classify_text(code, error, seen.status)
        if classifier.ends_with_window(kind, error) and (limit := self._explain_limit(error, data)):
            return limit
        cause = describe_login(agent_name) if kind is Kind.LOGIN else texts.CAUSES[kind]
        if find_cure(kind) is Cure.BACK_OFF:
            end_ms = _find_end_ms(error, seen.retry_at_s)
            return cause, Failure(kind=kind, resets_at_ms=end_ms)
        return cause, Failure(kind=kind)

    def _explain_limit(self, error: str, data: object) -> tuple[str, Failure] | None:
        """Return None unless a usage limit's reset is known."""
        from corral.core.failures.resets import read_reset  # the date parsers take 1 MiB

        now = datetime.now(UTC)
        meter, epoch_s = self._limit
        used = quotas.find_used_window(self.quota, as_object(data).get("poolId"), now)
        if window := quotas.read_window(data) or used:
            epoch_s, meter = window
        reset = read_reset(epoch_s, error, self._time_zone, now)
        if reset is None:
            return None
        names = (name for words, name in _LIMIT_NAMES.items() if re.search(words, meter or error))
        sentence = texts.CAUSES[Kind.USAGE_LIMIT]
        cause = sentence.format(name=next(names, "usage"), reset=texts.format_reset(reset))
        return cause, Failure(kind=Kind.USAGE_LIMIT, resets_at_ms=round(reset.timestamp() * 1000))


def _find_end_ms(error: str, retry_at_s: float) -> int:
    """Return the first whole minute after the wait that the server asks for, or 0."""
    from corral.core.failures.waits import find_wait_s

    now_s = wall_ms() / 1000
    end_s = max(now_s + find_wait_s(error), retry_at_s)
    if end_s <= now_s + WAIT_MIN_S:
        return 0
    return math.ceil(min(end_s, TIME_MAX_MS / 1000) / 60) * 60_000


def explain_missing_program(error: str) -> str:
    for vendor in VENDORS:
        if explanation := vendor.explain_missing_program(error):
            return explanation
    return ""
