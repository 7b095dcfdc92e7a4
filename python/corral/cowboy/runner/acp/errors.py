"""Describe an agent's error to the sender in fixed words. Its own text may contain secrets."""

import re
from datetime import UTC, datetime
from typing import Any

from corral.core.wire.usage_limits import describe_limit
from corral.cowboy.runner.acp.reset_times import read_reset
from corral.cowboy.runner.acp.shapes import as_object
from corral.cowboy.runner.protocol import RunOutcome

LOGIN = "it needs a valid login or API key"
_LOGIN_STEPS = {
    "claude": "set ANTHROPIC_API_KEY, or CLAUDE_CODE_OAUTH_TOKEN from `claude setup-token`",
    "codex": "set OPENAI_API_KEY, or run `codex login --device-auth` as the agent's user",
    "gemini": "set GEMINI_API_KEY, or run `gemini` once as the agent's user and log in",
    "opencode": "set the provider's key, or run `opencode auth login` as the agent's user",
}
_ANY_LOGIN_STEP = "set its API key, or log in with the agent's own program as its user"
_CREDIT = "its model account is out of credit; ask the operator to add some, then send this again"
_TOO_LONG = (
    "the conversation is too long for the model; send /compact, or /clear to start a new one"
)
_LIMIT = "the model's rate or usage limit is reached; send this again later"
_MODEL = "the model is not available; choose another with !model, or ask the operator"
_SERVER = "the model's server is overloaded or failing; send this again later"
# Claude's `errorKind`, and Codex's `codexErrorInfo`.
_CAUSE_OF_CODE = {
    "authentication_failed": LOGIN,
    "billing_error": _CREDIT,
    "model_not_found": _MODEL,
    "overloaded": _SERVER,
    "rate_limit": _LIMIT,
    "server_error": _SERVER,
    "usageLimitExceeded": _LIMIT,
}
_LIMIT_NAMES = {"five_hour|session limit": "session usage", "seven_day|weekly": "weekly usage"}
# The first match wins. A subscription's limit comes with an offer of credits.
_CAUSES = {
    r"hit your.{0,20} limit|usage.limit.reached": _LIMIT,
    r"credit|billing|insufficient.(quota|funds|balance)|payment.required|^402\b": _CREDIT,
    r"(?<!took )(?<!taking )(?<!name )too.long|too.many.tokens"
    r"|context.?(length|window|size|overflow)|maximum number of tokens": _TOO_LONG,
    r"(rate|usage|your).?limit|too.many.requests|quota|resource.exhausted|\b429\b": _LIMIT,
    r"api.?key|authenticat|unauthori[sz]ed|token.{0,12}(expired|revoked)|/login|\b401\b": LOGIN,
    r"model.{0,60}(not.found|not.exist|not.supported)|(unknown|invalid|unsupported).model": _MODEL,
    r"overloaded|unavailable|server.error|bad.gateway|high.demand|at.capacity"
    r"|\b(50[0234]|529)\b": _SERVER,
    r"econn|enotfound|fetch.failed|connect|timed.out": (
        "it cannot reach the model's server; send this again later, or ask the operator"
    ),
}


class AgentError(Exception):
    """A prompt failed. `detail` goes to the sender, `diagnosis` only to the operator."""

    def __init__(self, outcome: RunOutcome, detail: str = "", diagnosis: str = "") -> None:
        super().__init__(detail)
        self.outcome, self.detail, self.diagnosis = outcome, detail, diagnosis


class LoginRequiredError(AgentError):
    """The agent has no usable credentials."""


class NotFoundError(AgentError):
    """The agent does not have the session or file that a request names."""


def describe_login(agent_name: str) -> str:
    """`agent_name` is the name in the agent's response to `initialize`."""
    steps = (step for name, step in _LOGIN_STEPS.items() if name in agent_name.lower())
    return f"{LOGIN}; the operator must {next(steps, _ANY_LOGIN_STEP)}"


def adapt_to_sandbox(error: AgentError) -> AgentError:
    """A login in the user's own home would not reach the agent."""
    if error.detail.startswith(LOGIN):
        error.detail = f"{LOGIN}; the operator must set its key, or run `corral sandbox --login`"
    return error


def describe_cause(error: str, agent_name: str) -> str | None:
    """Return the cause and the next step, or None if the error is of no known kind."""
    for pattern, cause in _CAUSES.items():
        if re.search(pattern, error[:4096], re.IGNORECASE):
            return describe_login(agent_name) if cause == LOGIN else cause
    return None


class ErrorSigns:
    """What an agent's updates say about the failure of one prompt. `time_zone` is its `TZ`."""

    def __init__(self, time_zone: str = "") -> None:
        self.has_failed = False  # Codex still ends the prompt with a clean stop
        self._time_zone = time_zone
        self._limit: dict[str, Any] = {}

    def update(self, update: dict[str, Any]) -> None:
        match update.get("_meta"):
            case {"_claude/rateLimit": dict(limit)}:  # not sent in a process's first prompt
                self._limit = limit if limit.get("status") == "rejected" else {}
            case {"codex": {"threadStatus": {"type": "active" | "systemError" as status}}}:
                self.has_failed = status == "systemError"

    def describe(self, error: str, data: object, agent_name: str) -> str | None:
        """Like `describe_cause`, but a code in the error's `data` counts before its words."""
        code = as_object(data).get("errorKind") or as_object(data).get("codexErrorInfo")
        if code == "usageLimitExceeded" and "Quota exceeded" in error:
            return _CREDIT  # Codex has the same code for an API account without funds
        cause = _CAUSE_OF_CODE.get(str(code)) or describe_cause(error, agent_name)
        if cause == _LIMIT:
            return self._describe_limit(error[:4096])
        return describe_login(agent_name) if cause == LOGIN else cause

    def _describe_limit(self, error: str) -> str:
        reset = read_reset(self._limit.get("resetsAt"), error, self._time_zone, datetime.now(UTC))
        if reset is None:
            return _LIMIT
        kind = str(self._limit.get("rateLimitType") or error)
        names = (name for pattern, name in _LIMIT_NAMES.items() if re.search(pattern, kind))
        return describe_limit(next(names, "usage"), reset)
