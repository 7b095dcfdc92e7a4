"""Describe an agent's error to the sender in fixed words. Its own text may contain secrets."""

import re
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from corral.core.clock import wall_ms
from corral.core.shapes import as_object
from corral.core.wire import account_limits
from corral.core.wire.usage_limits import describe_limit, find_reset
from corral.runner.acp import quotas
from corral.runner.acp.reset_times import read_reset
from corral.runner.protocol.messages import RunResult
from corral.runner.replies.outcome import AgentError
from corral.runner.vendors.default import Failure
from corral.runner.vendors.registry import VENDORS, find_vendor

_SEARCHED_MAX_CHARS = 4096  # of an error's text
LOGIN = "it needs a valid login or API key"
SESSION_IN_USE = (
    "This session is open elsewhere, such as in a terminal; its history is kept. "
    "Close it there, wait a minute, and retry"
)
_CREDIT = "its model account is out of credit; ask the operator to add some, then send this again"
_TOO_LONG = (
    "the conversation is too long for the model; send /compact, or /clear to start a new one"
)
_LIMIT = "the model's rate or usage limit is reached; send this again later"
_LONG_CONTEXT = (
    "a context this long needs extra usage on its model account; send /compact, "
    "choose another model with !model, or ask the operator to turn on extra usage"
)
_SPEND_CAP = (
    "its model account has reached a spend limit; "
    "ask the operator to raise it, then send this again"
)
_NOT_IN_PLAN = (
    "its model account's plan does not include this use; "
    "choose another model with !model, or ask the operator to change the plan"
)
_TOO_LARGE = (
    "the conversation exceeds its model account's limit of tokens per minute; "
    "send /compact or /clear, or ask the operator to raise the limit"
)
_OUTPUT_LIMIT = (
    "the model's output limit cut off its answer; ask it to continue, or to work in smaller parts"
)
_MODEL = "the model is not available; choose another with !model, or ask the operator"
_OUTDATED = (
    "its ACP adapter is too old for this model; ask the operator to update the adapter, "
    "or choose another model with !model"
)
_OTHER_ACCOUNT = (
    "this session is encrypted for another account, such as your terminal's login; "
    "send !handoff back to return to the earlier conversation, or !new"
)
UNKNOWN_CAUSE = "the operator can see the cause"
_SERVER = "the model's server is overloaded or failing; send this again later"
_UNREACHABLE = "it cannot reach the model's server; send this again later, or ask the operator"
_OUTAGES = (_SERVER, _UNREACHABLE)
_STATUS = r"(?:^|\b(?:status|error|http|code)\W{1,4})"  # what precedes an HTTP status
_FIRST_STATUS = re.compile(rf"{_STATUS}([45]\d\d)\b", re.IGNORECASE)
_PASSING_STATUSES = frozenset({408, *range(500, 600)}) - {501, 505, 511}
# Without a status, these words mark an error that only sounds like an outage.
_LASTING = re.compile(
    r"certificate|content.(filter|policy)|invalid.(request|prompt|url)|permission.(denied|error)"
    r"|unavailable (for|in|on) your",
    re.IGNORECASE,
)
_SERVER_STATUSES = ("502", "503", "504", "529")  # proxies wrap other errors in a 500
_UNPAID = re.compile(r"billing|credit balance|insufficient|payment", re.IGNORECASE)
_CAUSE_OF_FAILURE = {
    Failure.LOGIN: LOGIN,
    Failure.CREDIT: _CREDIT,
    Failure.LIMIT: _LIMIT,
    Failure.MODEL: _MODEL,
    Failure.OUTPUT_LIMIT: _OUTPUT_LIMIT,
    Failure.SERVER: _SERVER,
    Failure.SESSION_IN_USE: SESSION_IN_USE,
}
# Adapters give these the code of another failure.
_WITHOUT_CODE = (_OUTDATED, _LONG_CONTEXT, _SPEND_CAP, _NOT_IN_PLAN, _TOO_LARGE)
_OUT_OF_CREDIT = re.compile(
    r"out of (credit|(extra )?usage)|credit balance|insufficient.(quota|funds|balance)",
    re.IGNORECASE,
)
_LIMIT_NAMES = {"five_hour|session limit": "session usage", "seven_day|weekly": "weekly usage"}
# The first match wins. A subscription's limit comes with an offer of credits.
_CAUSES = {
    r"invalid.encrypted.content|encrypted.content.{0,200}"
    r"(could not be|did not match|organi[sz]ation)|or account encrypted": _OTHER_ACCOUNT,
    r"does not support this model|model requires a newer version|version.too.old": _OUTDATED,
    r"(session|thread).{0,60}(is|already) (in use|locked|open elsewhere)": SESSION_IN_USE,
    account_limits.LONG_CONTEXT: _LONG_CONTEXT,
    account_limits.SPEND_CAP: _SPEND_CAP,
    account_limits.NOT_IN_PLAN: _NOT_IN_PLAN,
    r"request too large.{0,200}tokens per min": _TOO_LARGE,
    r"hit your.{0,20} limit|usage.limit.reached"
    r"|(limit reached|out of extra usage)\W{1,4}resets": _LIMIT,
    r"credit|billing|insufficient.(quota|funds|balance)|payment.required|^402\b": _CREDIT,
    r"(?<!took )(?<!taking )(?<!name )too.long|too.many.tokens"
    r"|context.?(length|window|size|overflow)|maximum number of tokens": _TOO_LONG,
    r"(rate|usage|your).?limit|too.many.requests|quota|resource.exhausted|\b429\b": _LIMIT,
    r"output.token.(maximum|limit)|reason: max.(output.)?tokens": _OUTPUT_LIMIT,
    r"api.?key|authenticat|unauthori[sz]ed|token.{0,12}(expired|revoked)|/login|\b401\b": LOGIN,
    r"model.{0,60}(not.found|not.exist|not.supported)|(unknown|invalid|unsupported).model": _MODEL,
    r"overloaded|unavailable|server.error|bad.gateway|high.demand|at.capacity"
    rf"|\b(50[0234]|529)\b|{_STATUS}5\d\d\b": _SERVER,
    # A "disposed" connection is an adapter's pipe to its own program.
    r"econn|enotfound|fetch.failed|connect(?!ion (is|got) disposed)|timed.?out|eai_again"
    r"|e(host|net)unreach|network is unreachable|no route to host"
    r"|socket.(hang|closed)|other side closed|network.error|error sending request": _UNREACHABLE,
}


class LoginRequiredError(AgentError):
    """The agent has no usable credentials."""


class NotFoundError(AgentError):
    """The agent does not have the session or file that a request names."""


def describe_login(agent_name: str) -> str:
    """`agent_name` is the name in the agent's response to `initialize`."""
    return f"{LOGIN}; the operator must {find_vendor(agent_name).login_step}"


def adapt_to_sandbox(error: AgentError) -> AgentError:
    """A login in the user's own home would not reach the agent."""
    if error.detail.startswith(LOGIN):
        error.detail = f"{LOGIN}; the operator must set its key, or run `corral sandbox --login`"
    return error


def describe_cause(error: str, agent_name: str) -> str | None:
    """Return the cause and the next step, or None if the error is of no known kind."""
    for pattern, cause in _CAUSES.items():
        if re.search(pattern, error[:_SEARCHED_MAX_CHARS], re.IGNORECASE):
            return describe_login(agent_name) if cause == LOGIN else cause
    return None


def is_known_cause(detail: str) -> bool:
    """Whether an error says why the agent could not use its model."""
    return detail in _CAUSES.values() or detail.startswith(LOGIN) or bool(find_reset(detail))


def describe_failure(method: str) -> str:
    """Describe an error of no known kind. Only the operator's diagnosis names the `method`."""
    if method == "session/prompt":
        return UNKNOWN_CAUSE
    return f"it refused to set up the conversation; {UNKNOWN_CAUSE}"


class ErrorSigns:
    """What an agent's updates say about its latest error. `time_zone` is its `TZ`."""

    def __init__(self, time_zone: str = "") -> None:
        self.resets_at_ms = 0  # of the usage limit that it has described
        self.quota: object = None  # sent only when it changes, so it outlasts a prompt
        self._may_pass = False
        self._time_zone = time_zone
        self._limit: tuple[str, object] = ("", None)

    def begin_prompt(self) -> None:
        self._limit = ("", None)

    def update(self, update: dict[str, Any]) -> None:
        for vendor in VENDORS:
            self._limit = vendor.read_limit(update) or self._limit

    def describe(self, error: str, data: object, agent_name: str) -> str | None:
        """Like `describe_cause`, but a code in the error's `data` counts before its words."""
        self.resets_at_ms = 0
        if missing := explain_missing_program(error):
            return missing
        failure = classify_error(error, data)
        cause = describe_cause(error, agent_name)
        error = error[:_SEARCHED_MAX_CHARS]
        status = _FIRST_STATUS.search(error)
        if (
            cause in (_LIMIT, describe_login(agent_name))
            and status
            and status[1] in _SERVER_STATUSES
        ):
            cause = _SERVER
        self._may_pass = cause not in (_TOO_LONG, _CREDIT, _MODEL) and _may_pass(error)
        if failure and cause not in _WITHOUT_CODE:
            cause = _CAUSE_OF_FAILURE[failure]
        window = self._find_window(data)
        # Credits would only have bridged the time until the used-up window ends.
        lacks_extra_usage = cause == _CREDIT and window and not _UNPAID.search(error)
        if cause == _LIMIT or lacks_extra_usage:
            return self._describe_limit(error, window)
        return describe_login(agent_name) if cause == LOGIN else cause

    def complete_failure(self, failure: RunResult, *, may_retry: bool) -> RunResult:
        """Add to the notice of the described error whether waiting can cure it."""
        is_outage = failure.detail in _OUTAGES and self._may_pass
        resets_at_ms = self.resets_at_ms if find_reset(failure.detail) else 0
        failure = replace(failure, is_outage=is_outage, resets_at_ms=resets_at_ms)
        if may_retry and (is_outage or resets_at_ms or failure.detail == _LIMIT):
            return replace(failure, safe_stop_ms=wall_ms())
        return failure

    def _find_window(self, data: object) -> quotas.Window | None:
        if window := quotas.read_window(data):
            return window
        return quotas.find_used_window(self.quota, as_object(data).get("poolId"), datetime.now(UTC))

    def _describe_limit(self, error: str, window: quotas.Window | None) -> str:
        kind, epoch_s = self._limit
        if window:
            epoch_s, kind = window
        reset = read_reset(epoch_s, error, self._time_zone, datetime.now(UTC))
        if reset is None:
            return _CREDIT if _OUT_OF_CREDIT.search(error) else _LIMIT
        self.resets_at_ms = round(reset.timestamp() * 1000)
        for pattern, name in _LIMIT_NAMES.items():
            if re.search(pattern, kind or error):
                return describe_limit(name, reset)
        return describe_limit("usage", reset)


def _may_pass(error: str) -> bool:
    """The JSON-RPC code 500 proves nothing: Gemini CLI gives it to any error without a status."""
    words = error.removeprefix("500 ")
    if status := _FIRST_STATUS.search(words):
        return int(status[1]) in _PASSING_STATUSES
    if words != error and describe_cause(words, "") not in _OUTAGES:
        return False
    return not _LASTING.search(words)


def explain_missing_program(error: str) -> str:
    for vendor in VENDORS:
        if explanation := vendor.explain_missing_program(error):
            return explanation
    return ""


def classify_error(error: str, data: object) -> Failure | None:
    for vendor in VENDORS:
        if failure := vendor.classify_error(error, as_object(data)):
            return failure
    return None
