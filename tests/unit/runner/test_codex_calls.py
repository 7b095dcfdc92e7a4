"""Codex's reason for a command comes from the call that runs exactly this command."""

import json

import pytest

from corral.runner.vendors.codex_calls import find_arguments

MAKE = 'await tools.exec_command({cmd: "make", justification: "It builds."});'


def call(source, call_id="a"):
    return {"type": "custom_tool_call", "call_id": call_id, "input": source}


@pytest.mark.parametrize(
    ("items", "reason"),
    [
        ([call(MAKE)], "It builds."),
        ([call("x({cmd: 'ls', justification: 'No.'});" + MAKE)], "It builds."),
        ([call("x({\n  justification: `a {b}`,\n  cmd: 'make',\n  tty: true,\n})")], "a {b}"),
        ([{"type": "function_call", "arguments": '{"cmd":"make","justification":"\\u00e9"}'}], "é"),
        ([call(MAKE), {"type": "custom_tool_call_output", "call_id": "a", "output": ""}], None),
        ([call(MAKE), call(MAKE.replace("builds", "differs"), "b")], None),
        ([call(MAKE.replace('"make"', '"make" + target'))], None),
        ([call(MAKE.replace('"It builds."', "`${why}`"))], None),
        ([call('{"' * 50_000)], None),
    ],
)
def test_only_literal_arguments_of_the_open_call_are_read(tmp_path, items, reason):
    path = tmp_path / "rollout.jsonl"
    path.write_text("".join(json.dumps({"payload": item}) + "\n" for item in items))
    assert find_arguments(path, "make").get("justification") == reason
