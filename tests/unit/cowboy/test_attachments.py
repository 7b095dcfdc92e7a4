"""Validation of the attachments of an inbox entry."""

import json

import pytest

from corral.cowboy.domain import Limits, parse


def parsed(field, limit=1_000_000):
    fields = {b"message_id": b"m", b"corral_attachments": field.encode()}
    return parse(fields, Limits(100, 100, limit))


@pytest.mark.parametrize(
    "field",
    [
        "nonsense", "{}", "[1]", "[{}]", '[{"data": 1, "url": "u"}]', '[{"base64": "?"}]',
        '[{"base64": "ü"}]', '[{"data": NaN}]', r'[{"url": "\ud800"}]', '[{"name": 1, "data": 1}]',
        "[" * 100_000, '[{"data": ' + "[" * 65 + "]" * 65 + "}]", json.dumps([{"data": 1}] * 33),
    ],
    ids=lambda field: field[:24],
)  # fmt: skip
def test_malformed_attachments_are_refused(field):
    assert parsed(field).refusal == "attachments_invalid"


def test_the_size_limit_is_exact():
    field = json.dumps([{"data": 1}] * 32)
    assert parsed(field, len(field)).attachments == field.encode()
    assert parsed(field, len(field) - 1).refusal == "content_too_large"
    assert parsed(field, 0).refusal == "attachments_invalid"
    assert parsed("[]", 0).refusal is None


def test_the_same_id_with_other_attachments_is_no_duplicate():
    first, again, other = (parsed(json.dumps([{"data": n}])).identity for n in (1, 1, 2))
    assert first == again != other
