"""Store a failure with its turn: one field for each known fact, such as `corral_nothing_ran`."""

from collections.abc import Mapping
from dataclasses import asdict

from corral.core.wire.status_facts import NO_FAILURE, Failure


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
