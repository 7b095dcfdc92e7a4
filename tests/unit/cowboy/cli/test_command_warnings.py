"""Agent commands that would fail to start get a warning that names the cause."""

from types import SimpleNamespace

import pytest

from corral.cowboy.doctor import commands


def warnings(command, path=commands.DEFAULT_PATH, **environment):
    source = SimpleNamespace(runner=SimpleNamespace(command=command, environment=environment))
    return " ".join(one.text for one in commands.check({"chat": source}, path))


@pytest.mark.parametrize(
    ("command", "cause"),
    [
        (["no-such-program"], "not on the PATH"),
        (["/bin/cat --key hush"], "white space"),
        (["KEY=hush", "cat"], "variable assignment"),
        (["~/agent"], "not expanded"),
        (["./no-such"], "working directory"),
        (["/"], "not a file"),
        (["cat", "|", "rev"], "no shell"),
    ],
)
def test_mistakes_in_the_command(command, cause):
    assert cause in warnings(command)
    assert "hush" not in warnings(command)


@pytest.mark.parametrize(
    ("script", "mode", "cause"),
    [
        (b"#!/bin/sh\n", 0o644, "not executable"),
        (b"#!/bin/sh\r\n", 0o755, "Windows line endings"),
        (b"echo hello\n", 0o755, "#! line"),
        (b"#!/no/such\n", 0o755, "interpreter"),
    ],
)
def test_mistakes_in_a_script(tmp_path, script, mode, cause):
    program = tmp_path / "my agent"
    program.write_bytes(script)
    program.chmod(mode)
    assert cause in warnings([str(program)])
    program.write_bytes(b"#!/bin/sh -e\n")
    program.chmod(0o755)
    assert warnings([str(program)]) == warnings(["my agent"], PATH=str(tmp_path)) == ""


def test_a_name_is_not_looked_up_on_an_unknown_path():
    assert warnings(["no-such-program"], None) == ""
