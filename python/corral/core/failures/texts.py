"""The sentences that tell a sender of a failure. Nothing reads them back."""

from datetime import UTC, datetime
from typing import Final

from corral.core.failures.kinds import Kind, Leftover, RetryObstacle

AUDIO_NOT_UNDERSTOOD: Final = (
    "The audio was not understood, so the agent did not get it. "
    "Type your message, or add a caption to pass the file on."
)
CAUSES: Final = {
    Kind.RATE_LIMIT: "the model's rate limit is reached; send this again later",
    Kind.USAGE_LIMIT: "its {name} limit is reached, and resets on {reset}",
    Kind.UNDATED_LIMIT: "the model's rate or usage limit is reached; send this again later",
    Kind.SERVER: "the model's server is overloaded or failing; send this again later",
    Kind.UNREACHABLE: "it cannot reach the model's server; "
    "send this again later, or ask the operator",
    Kind.REVIEW_OUTAGE: "the automatic review of its commands is unavailable; "
    "send this again later",
    Kind.KILLED: "its program was killed, or has crashed",
    Kind.LOGIN: "it needs a valid login or API key",
    Kind.FORBIDDEN: "the model's server denied access; the operator must check the key and model",
    Kind.CERTIFICATE: "the TLS certificate of the model's server is not trusted; "
    "the operator must renew it, or add its CA with SSL_CERT_FILE and NODE_EXTRA_CA_CERTS",
    Kind.CREDIT: "its model account is out of credit; "
    "ask the operator to add some, then send this again",
    Kind.QUOTA: "its model account's quota is used up; "
    "choose another model with !model, or ask the operator to raise it",
    Kind.SPEND_CAP: "its model account has reached a spend limit; "
    "ask the operator to raise it, then send this again",
    Kind.TIER_CAP: "its model account has reached its tier's monthly spend limit; "
    "ask the operator to get a higher tier from the provider",
    Kind.NOT_IN_PLAN: "its model account's plan does not include this use; "
    "choose another model with !model, or ask the operator to change the plan",
    Kind.UNVERIFIED: "this model needs a verified organisation; "
    "ask the operator to verify it with the provider, or to choose another model",
    Kind.POLICY: "the provider's content or cybersecurity policy blocked this request; "
    "ask the operator to take it up with the provider",
    Kind.LONG_CONTEXT: "a context this long needs extra usage on its model account; send /compact, "
    "choose another model with !model, or ask the operator to turn on extra usage",
    Kind.TOO_LONG: "the conversation is too long for the model; "
    "send /compact, or /clear to start a new one",
    Kind.TOO_MANY_TOKENS: "the conversation exceeds its model account's limit of tokens per "
    "minute; send /compact or /clear, or ask the operator to raise the limit",
    Kind.TOO_MANY_BYTES: "the request is too large for the model's server; "
    "send /compact or /clear, and then smaller files",
    Kind.OUTPUT_LIMIT: "the model's output limit cut off its answer; "
    "ask it to continue, or to work in smaller parts",
    Kind.MODEL: "the model is not available; choose another with !model, or ask the operator",
    Kind.OUTDATED: "its ACP adapter is too old for this model; "
    "ask the operator to update the adapter, or choose another model with !model",
    Kind.OTHER_ACCOUNT: "this session is encrypted for another account, such as your terminal's "
    "login; send !handoff back to return to the earlier conversation, or !new",
    Kind.SESSION_IN_USE: "This session is open elsewhere, such as in a terminal; "
    "its history is kept. Close it there, wait a minute, and retry",
    Kind.EMPTY_RESPONSE: "its model returned nothing; retry, or choose another model with !model",
    Kind.TASK_CAP: "this task has reached its cost cap",
    Kind.UNCOUNTED: "this task has a cost cap, but its cost cannot be counted",
    Kind.TASK_TERMS: "it lacks this task's model or mode",
    Kind.BUDGET: "a daily budget is used up",
    Kind.UNKNOWN: "the operator can see the cause",
    Kind.REPEATED: "it is the same error as last time; send {command} to start a new conversation",
}
WAITS: Final[dict[str, str]] = {  # they begin the notice of an automatic retry
    Kind.RATE_LIMIT: "The model's rate limit is reached.",
    Kind.USAGE_LIMIT: "Usage limit reached.",
    Kind.UNDATED_LIMIT: "The model's rate limit or usage limit is reached.",
    Kind.SERVER: "The model is unavailable.",
    Kind.REVIEW_OUTAGE: "The automatic review of my commands is unavailable.",
    Kind.KILLED: "I was interrupted.",
}
OBSTACLES: Final[dict[str, str]] = {  # they follow "because"
    RetryObstacle.COMMAND: "a command was running",
    RetryObstacle.OPEN_CALL: "a tool call may not have finished",
    RetryObstacle.BACKGROUND_WORK: "background work was running",
    RetryObstacle.SHUTDOWN: "I was shut down",
    RetryObstacle.REBOOT: "the machine was restarted",
    RetryObstacle.NO_PROOF: "I cannot tell whether a command was running",
}
LEFTOVERS: Final = {
    Leftover.MAY_RUN: "Some work of this request could not be ended, and may still run.",
    Leftover.EARLIER_RUN: "Commands from earlier requests are still running.",
    Leftover.EARLIER_ENDED: "Commands from earlier requests were ended too.",
    # The agent's own helpers, such as a `git status`, look like commands too.
    Leftover.KEPT: "Commands that the agent has started may still be running.",
    Leftover.EARLIER_WORK: "Background work from earlier requests goes on.",
    Leftover.STOP_AGAIN: "A further `!stop` ends your background work.",
    Leftover.TOO_LATE: "The agent had already finished, so nothing was stopped.",
}


def describe_leftovers(leftovers: list[Leftover]) -> str:
    return " ".join(LEFTOVERS[leftover] for leftover in leftovers)


def format_reset(instant: datetime) -> str:
    return f"{instant.astimezone(UTC):%Y-%m-%d %H:%M} UTC"
