"""A forked service command is as separate as one that is executed."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from corral.local.stack.topology import base_environment

SERVICE = """
import json, os, signal, sys

class cli:
    def main(words):
        print("a warning", file=sys.stderr)
        if words[0] == "hang":
            signal.pause()
        if words[0] == "crash":
            raise RuntimeError
        names = sorted(name for name in os.environ if name.startswith("BRIDGE_"))
        print(json.dumps({"words": words, "variables": names}))
        sys.exit(0)
"""
# pytest has threads, so another process forks. `service` only responds in a fork.
CALLER = """
import json, os, sys
from corral.overview.forks import query_all
from corral.programs import Program, Question

asked = []
for name, word in json.loads(sys.argv[1]):
    asked.append((Program(name, "service", (), ()), Question(word, (word,))))
variables = {"PATH": os.getcwd(), "BRIDGE_GIVEN": "1"}
answers = query_all(asked, variables, float(sys.argv[2]), may_fork=True)
children = open(f"/proc/self/task/{os.getpid()}/children").read()
print(json.dumps([[answer.data or answer.trouble for answer in answers], children]))
"""


def query(folder: Path, asked, within_s=60):
    (folder / "service.py").write_text(SERVICE)
    argv = [sys.executable, "-c", CALLER, json.dumps(asked), str(within_s)]
    environment = base_environment() | {"BRIDGE_OURS": "1"}
    done = subprocess.run(argv, cwd=folder, env=environment, capture_output=True, check=True)
    answers, children = json.loads(done.stdout)
    assert not done.stderr
    assert not children
    return answers


def test_a_crash_affects_one_fork_and_a_wrapper_is_still_executed(tmp_path):
    wrapper = tmp_path / "wrapped"
    wrapper.write_text("#!/bin/sh\necho '{\"wrapper\": true}'\n")
    wrapper.chmod(0o700)
    assert query(tmp_path, [("one", "crash"), ("wrapped", "status"), ("two", "status")]) == [
        "`one crash` exited with 1 and no result",
        {"wrapper": True},
        {"words": ["status", "--json"], "variables": ["BRIDGE_GIVEN"]},
    ]


@pytest.mark.suite("ci")
def test_forks_that_hang_are_killed(tmp_path):
    answers = query(tmp_path, [("one", "hang"), ("two", "hang")], within_s=0.01)
    assert answers == ["no response within 0.01 s (see --timeout)"] * 2
