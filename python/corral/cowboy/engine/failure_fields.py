"""Store a result's facts with its turn.

A failure has one field for each known fact, such as `corral_nothing_ran`. The others share one.
"""

from collections.abc import Mapping
from dataclasses import asdict

from corral.core.wire import issues, pulls
from corral.core.wire.status_facts import FACTS_FIELD, NO_FAILURE, Failure, StatusFacts
from corral.runner.protocol.messages import RunResult


def encode_facts(result: RunResult, *, is_late: bool) -> dict[str, bytes]:
    """Return the field for the facts that are no failure's. Only late output can be an event."""
    has_event = is_late and bool(result.pull_event or result.label_event)
    if not (has_event or result.own_turns or result.is_cost_report or result.issue_result):
        return {}
    facts = StatusFacts(
        own_turns=result.own_turns or None,
        pull_event=pulls.decode_event(result.pull_event) if has_event else None,
        label_event=issues.decode_label_event(result.label_event) if has_event else None,
        is_cost_report=result.is_cost_report or None,
        issue_result=issues.decode_result(result.issue_result),
    )
    encoded = facts.encode()
    return {FACTS_FIELD: encoded.encode()} if encoded else {}


def encode_failure(failure: Failure) -> dict[str, bytes]:
    return {
        f"corral_{name}": value.encode() if isinstance(value, str) else b"%d" % value
        for name, value in failure.list_known().items()
    }


def decode_failure(fields: Mapping[str, bytes] | None) -> Failure:
    facts = asdict(NO_FAILURE)
    for name, default in facts.items():
        if fields and (value := fields.get(f"corral_{name}")):
            facts[name] = type(default)(value.decode(errors="replace"))
    return Failure(**facts)
