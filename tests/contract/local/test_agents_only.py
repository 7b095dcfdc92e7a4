"""The operator's commands on a machine that runs only agents and their gateway."""

import json
import re
import socket
import sys

import pytest

from corral.local.servers.ports import free_port
from tests.contract.local.kit import Shell
from tests.harness.agents import acp_scripted


@pytest.mark.suite("ci")
@pytest.mark.timeout(300)
def test_commands_work_and_a_restore_keeps_the_url_and_token(tmp_path_factory):
    shell = Shell(tmp_path_factory.mktemp("a"))
    agent = ("--acp", "--", sys.executable, acp_scripted.__file__, str(shell.folder))
    with shell.up("--agents-only", "--listen", f"127.0.0.1:{free_port()}", "--save", *agent):
        url = re.search(r'url = "(https:.*#sha256=.*)"', shell.printed)[1]
        token = shell.glob("gateway/token")[0].read_text()
        assert token.strip() not in shell.printed
        running = {file.name for file in shell.glob("pids/*")}
        assert running == {"redis", "runner", "daemon", "gateway"}
        asked = json.loads(shell.run("say", "--json", "--answer", "hm", "run one").stdout)
        assert asked["outcome"] == "input_required"
        shell.kill("gateway")
        assert "one" in shell.say("yes")
        assert (shell.folder / "ran").read_text().split() == ["one"]
        shell.run("say", "--cancel", "wait never")
        for command in ("status", "doctor"):
            assert "gateway" in shell.run(command, "--json").stdout
        assert "gateway" in shell.run("backup", "copy").stderr
    shell.run("restore", "--dir", "new", "copy")
    with shell.up("--dir", "new"):
        assert url in shell.printed
        assert (shell.folder / "new/gateway/token").read_text() == token
        assert "completed" in shell.run("trace", "--dir", "new", asked["id"]).stdout
        assert "hello" in shell.say("--dir", "new", "hello")


def test_a_port_in_use_is_named_before_anything_starts(tmp_path_factory):
    shell = Shell(tmp_path_factory.mktemp("a"))
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        failed = shell.run("up", "--agents-only", "--listen", address, status=69)
    assert "cannot listen: Address already in use" in failed.stderr
    assert not shell.glob("pids/*")
