"""Describe an agent's error to the sender in fixed words. Its own text may contain secrets."""

import re

from corral.cowboy.runner.protocol import RunOutcome

LOGIN = "it needs a valid login or API key"
_LOGIN_STEPS = {
    "claude": "set ANTHROPIC_API_KEY, or CLAUDE_CODE_OAUTH_TOKEN from `claude setup-token`",
    "codex": "set OPENAI_API_KEY, or run `codex login --device-auth` as the agent's user",
    "gemini": "set GEMINI_API_KEY, or run `gemini` once as the agent's user and log in",
    "opencode": "set the provider's key, or run `opencode auth login` as the agent's user",
}
_ANY_LOGIN_STEP = "set its API key, or log in with the agent's own program as its user"
# The first match wins.
_CAUSES = {
    r"credit|billing|insufficient.(quota|funds|balance)|payment.required|^402\b": (
        "its model account is out of credit; ask the operator to add some, then send this again"
    ),
    r"(?<!took )(?<!taking )(?<!name )too.long|too.many.tokens"
    r"|context.?(length|window|size|overflow)|maximum number of tokens": (
        "the conversation is too long for the model; send /compact, or /clear to start a new one"
    ),
    r"(rate|usage|your).?limit|too.many.requests|quota|resource.exhausted|\b429\b": (
        "the model's rate or usage limit is reached; send this again later"
    ),
    r"api.?key|authenticat|unauthori[sz]ed|token.{0,12}(expired|revoked)|/login|\b401\b": LOGIN,
    r"model.{0,60}(not.found|not.exist|not.supported)|(unknown|invalid).model": (
        "the model is not available; choose another with !model, or ask the operator"
    ),
    r"overloaded|unavailable|server.error|bad.gateway|\b(50[0234]|529)\b": (
        "the model's server is overloaded or failing; send this again later"
    ),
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


def describe_cause(error: str, agent_name: str) -> str | None:
    """Return the cause and the next step, or None if the error is of no known kind."""
    for pattern, cause in _CAUSES.items():
        if re.search(pattern, error[:4096], re.IGNORECASE):
            return describe_login(agent_name) if cause == LOGIN else cause
    return None
