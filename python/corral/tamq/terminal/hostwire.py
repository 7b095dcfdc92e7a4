"""The protocol between the daemon and a `tamq run` process, framed as in `protocol.frames`.

{"op": "readiness", "wake": {…} or null}    {"state", "reason", "pasted"}
{"op": "inject", "wake": {…}}               {"outcome", "reason", "typed", "enters"}
{"op": "capture"}                           {"lines": […]}
{"op": "explain"}                           the result of `Injector.explain`
"""

from collections.abc import Mapping
from typing import Any

from corral.tamq.errors import InvalidRequestError
from corral.tamq.terminal.base import Injection, Outcome, Readiness, Ready, Wake

_WAKE_TYPES: Mapping[str, type] = {
    "message_id": str,
    "attempt": int,
    "sender": str,
    "body": str,
    "earlier_attempts": list,
}


def wake_as_dict(wake: Wake) -> dict[str, object]:
    """Serialise a wake without `unread`, which the host tracks itself across daemon restarts."""
    fields = {key: getattr(wake, key) for key in _WAKE_TYPES}
    fields["earlier_attempts"] = list(wake.earlier_attempts)
    return fields


def parse_wake(fields: object) -> Wake:
    """Parse the output of `wake_as_dict`. Raises `InvalidRequestError` for anything else."""
    if not isinstance(fields, Mapping) or set(fields) != set(_WAKE_TYPES):
        raise InvalidRequestError("wake: has other keys")
    for key, kind in _WAKE_TYPES.items():
        if not isinstance(fields[key], kind):
            raise InvalidRequestError(f"wake.{key}: must be of type {kind.__name__}")
    if not all(isinstance(attempt, int) for attempt in fields["earlier_attempts"]):
        raise InvalidRequestError("wake.earlier_attempts: must be numbers")
    return Wake(**{**fields, "earlier_attempts": tuple(fields["earlier_attempts"])})


def parse_readiness(fields: Mapping[str, Any]) -> Readiness:
    """Raises `ValueError` or `KeyError` on invalid input."""
    return Readiness(Ready(fields["state"]), str(fields["reason"]), bool(fields["pasted"]))


def parse_injection(fields: Mapping[str, Any]) -> Injection:
    """Raises `ValueError` or `KeyError` on invalid input."""
    return Injection(
        Outcome(fields["outcome"]),
        str(fields["reason"]),
        bool(fields["typed"]),
        int(fields["enters"]),
    )
