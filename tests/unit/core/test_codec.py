"""The rules by which dataclasses become JSON and come back."""

import traceback
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Annotated, Literal

import pytest

from corral.core import codec


class Colour(StrEnum):
    RED = "red"
    BLUE = "blue"


@dataclass(frozen=True)
class Part:
    name: str
    colour: Colour = Colour.RED


@dataclass(frozen=True)
class Whole:
    count: int = 1
    is_allowed: bool = False
    data: bytes = b""
    limit: int | None = 5
    size: Literal["big", "small"] = "big"
    first: Part | None = None
    parts: Sequence[Part] = ()
    pair: tuple[int, Part] | None = None
    by_name: Mapping[str, Part] = field(default_factory=dict)
    by_number: Mapping[int, str] = field(default_factory=dict)


def test_a_record_comes_back_with_names_that_are_not_utf8():
    part = Part("caf\udce9", Colour.BLUE)
    whole = Whole(
        2, True, b"\xff", None, "small", part, [part], (1, part), {"\udce9": part}, {3: ""}
    )

    assert codec.convert(codec.parse(codec.encode(whole)), Whole) == whole


def test_nulls_and_what_a_later_release_adds_get_defaults_at_any_depth():
    part = {"name": "a", "colour": "green", "new": 1, "\udce9": 1}
    stored = {"count": None, "first": part, "parts": [part], "pair": [1, part]}

    assert codec.convert(stored | {"by_name": {"a": part}}, Whole) == Whole(
        first=Part("a"), parts=[Part("a")], pair=(1, Part("a")), by_name={"a": Part("a")}
    )


@pytest.mark.parametrize(
    ("stored", "key"),
    [
        ({"count": "secret"}, "count"),
        ({"count": True}, "count"),
        ({"count": 3.0}, "count"),
        ({"is_allowed": 1}, "is_allowed"),
        ({"is_allowed": "true"}, "is_allowed"),
        ({"data": "secret"}, "data"),
        ({"data": "secret\udce9"}, "the record"),
        ({"size": "secret - at `$.secret`"}, "size"),
        ({"parts": [{}]}, "parts[0].name"),
        ({"by_name": {"secret": {"name": 1}}}, "by_name[...].name"),
        ("secret", "the record"),
    ],
)
def test_an_error_names_the_key_and_never_the_value(stored, key):
    with pytest.raises(codec.CodecError) as caught:
        codec.convert(stored, Whole)

    assert str(caught.value) == f"{key}: missing or invalid"
    assert "secret" not in "".join(traceback.format_exception(caught.value))
    assert codec.convert_or_none(stored, Whole) is None


def test_a_tolerant_read_loses_only_the_invalid_fields():
    stored = {"count": 3, "is_allowed": "true", "first": {"colour": "red"}, "limit": None}

    assert codec.convert_tolerant(stored, Whole) == Whole(count=3, limit=None)
    assert codec.convert_tolerant([], Whole) == Whole()


def test_a_reader_gets_the_value_first_and_can_refuse_a_missing_one():
    @dataclass
    class Counted:
        count: Annotated[int, int] = 0

    assert codec.convert({"count": 3.0}, Counted) == Counted(3)
    with pytest.raises(codec.CodecError, match="count"):
        codec.convert({}, Counted)
