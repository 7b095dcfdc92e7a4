"""Store a result's facts with its turn.

A failure has one field for each known fact, such as `corral_nothing_ran`. The others share one.
"""

from collections.abc import Mapping
from dataclasses import asdict
from typing import Any

from corral.core.wire import run_facts, status_facts
from corral.core.wire.status_facts import FACTS_FIELD, NO_FAILURE, Failure, StatusFacts


def encode_facts(stated: Mapping[str, Any], *, is_late: bool) -> dict[str, bytes]:
    """Return the field for the facts that are no failure's. Only late output can be an event."""
    facts = status_facts.select_carried(stated)
    carried = {name: facts[name] for name in facts if is_late or name not in run_facts.EVENTS}
    encoded = StatusFacts(carried=carried).encode() if carried else ""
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
