"""The filters of `corral messages`, and the process that answers its queries."""

import json

import pytest
from click.testing import CliRunner

from corral.bridge.main import cli as bridge
from corral.core.errors import UsageError
from corral.cowboy.main import cli as cowboy
from corral.overview.filters import make_cursor, parse_filters
from corral.overview.readers import Readers
from corral.programs import PROGRAMS, Question

NOW_MS = 1_800_000_000_000


def test_times_are_ages_or_iso_times():
    query = parse_filters({"since": "2026-01-01T01:00+01:00", "until": "2h", "room": ""}, NOW_MS)
    assert (query.since_ms, query.until_ms) == (1_767_225_600_000, NOW_MS - 7_200_000)
    assert query.room is None
    assert parse_filters({"since": "999999999d"}, NOW_MS).since_ms == 0


@pytest.mark.parametrize(
    "given",
    [
        {"colour": "red"}, {"state": "odd"}, {"limit": "0"}, {"limit": "101"}, {"limit": "²"},
        {"since": "yesterday"}, {"since": "1h", "until": "2h"}, {"sender": "a\0"},
        {"room": "r" * 256}, {"cursor": "é"}, {"cursor": "W10"},
        {"cursor": make_cursor(parse_filters({}, NOW_MS), {"tamq": 2**64})},
    ],
)  # fmt: skip
def test_a_bad_filter_is_refused_by_name(given):
    with pytest.raises(UsageError, match=next(iter(given))):
        parse_filters(given, NOW_MS)


@pytest.mark.parametrize(
    ("program", "words"),
    [
        (bridge, ["cancel", "job"]),
        (bridge, ["doctor"]),
        (cowboy, ["turns", "release"]),
        (cowboy, 7),
    ],
)
def test_the_query_command_refuses_commands_that_write(program, words):
    printed = CliRunner().invoke(program, ["query"], input=f"{json.dumps(words)}\n" * 2).stdout
    errors = [json.loads(line)["error"]["message"] for line in printed.splitlines()]
    assert errors == ["not a read-only command"] * 2


@pytest.mark.suite("full")
async def test_a_reader_is_kept_but_replaced_after_it_hangs_or_exits(tmp_path):
    program = tmp_path / "cowboy"
    program.write_text(
        "#!/bin/sh\nwhile read -r line; do case $line in *hang*) read -r line;; *exit*) exit 3;; "
        'esac; echo "{\\"pid\\": $$}"; done'
    )
    program.chmod(0o755)
    async with Readers(PROGRAMS[:1], {"PATH": str(tmp_path)}, 2.0) as readers:
        words = ("status", "status", "hang", "status", "exit", "status")
        answers = [await readers.ask("cowboy", Question("it", (word,))) for word in words]
    first, same, hung, second, exited, third = answers
    assert first.data == same.data
    assert hung.trouble.startswith("no response within 2 s")
    assert exited.trouble == "`cowboy exit` exited with 3 and no result"
    assert len({answer.data["pid"] for answer in (first, second, third)}) == 3
