"""`corral up -- COMMAND` and `corral say` with the user's own agent."""

import asyncio
import json
import shlex
import subprocess
import sys

import pytest

from corral.core.errors import ConfigError
from corral.local import up
from corral.local.saying import routes
from corral.local.servers.ports import free_port
from corral.local.stack import lifecycle
from corral.local.stack.bridge import BridgeStack
from corral.local.stack.own_agent import OwnAgent
from corral.local.starting import options as up_options
from tests.contract.agents import SCRIPTED_AGENT
from tests.contract.local.kit import Shell
from tests.harness.bridge.homeserver import ready_to_start

AGENT = """#!/bin/sh
case $(cat) in
    fail) echo 'out of credit' >&2; exit 3 ;;
    colour) printf '\\033[31m' ;;
    *) echo "$PWD|$HOME|$KEY|$FROM_FILE|$PRIVATE$SSH_AUTH_SOCK$PYTHONPATH|$1" ;;
esac
"""


@pytest.mark.suite("quick")
def test_the_agent_gets_the_users_folder_and_only_the_named_variables(reachable):
    shell = Shell(reachable)
    shell.env |= {"HOME": "/my home", "KEY": "s3cret-key", "PRIVATE": "leak"}
    shell.env["SSH_AUTH_SOCK"] = str(reachable / "ssh-agent")
    (reachable / "agent").write_text(AGENT)
    (reachable / "agent").chmod(0o700)
    (reachable / "vars").write_text("FROM_FILE=a b\n")
    with shell.up("--env", "KEY", "--env-file", "vars", "--", "./agent", "--bridge"):
        assert shell.say("hi") == f"{reachable}|/my home|s3cret-key|a b||--bridge"
    for file in [*shell.glob("*.json*"), *shell.glob("*.log")]:
        assert "s3cret-key" not in file.read_text(), file


def test_only_the_operator_sees_why_a_run_failed(reachable):
    shell = Shell(reachable)
    with shell.up("--", "sh", "-c", AGENT):
        said = shell.run("say", "fail", status=1)
        assert said.stdout.startswith("notice: ")
        assert "out of credit" not in said.stdout
        trace = shlex.split(said.stderr.removeprefix("details: corral "))
        traced = shell.run(*trace)
        assert "out of credit" in traced.stdout
        assert f"source {trace[2]}/env" in traced.stderr
        assert shell.say("colour") == r"\x1b[31m"
    assert not [f for f in shell.glob("logs/*") if "out of credit" in f.read_text()]


def test_the_agent_is_remembered_and_an_edited_configuration_is_kept(reachable):
    shell = Shell(reachable)
    file = shell.deployment() / "config/scout/sources.json"
    with shell.up("redis", "--", "cat"):
        pass
    with shell.up("redis", "--", "rev"):
        pass
    with shell.up():
        assert shell.say("stressed") == "desserts"
    edited = file.read_text().replace('"rev"', '"tr", "a-z", "A-Z"')
    file.write_text(edited)
    with shell.up("--", "cat"):
        assert shell.say("mine") == "MINE"
        assert "the new options are NOT applied" in shell.printed
    assert file.read_text() == edited
    file.write_text(edited.replace('"read_count"', '"reed_count"'))
    assert "_count" in shell.run("up", status=78).stderr
    assert "no deployment is running" in shell.run("say", "hi", status=69).stderr


def test_say_waits_for_a_deployment_that_is_about_to_start(reachable):
    shell = Shell(reachable)

    async def say_first():
        saying = asyncio.create_task(routes._find_deployment(reachable / "up"))
        await asyncio.sleep(0)
        assert not saying.done()
        with lifecycle.locked(reachable / "up"):
            assert await saying == reachable / "up"

    asyncio.run(say_first())
    with shell.up("--", "sleep", "600"):
        late = shell.run("say", "hi", "--timeout-s", "0.2", status=1).stderr
        assert "no reply within 0.2 s" in late
        assert "details: corral trace" in late


def test_status_ignores_a_stopped_deployment_while_another_runs(reachable):
    shell = Shell(reachable)
    with shell.up("--dir", ".corral/bridge", "redis"):
        pass
    stopped = shell.run("status", status=1)
    assert stopped.stdout.endswith(f"corral up --dir {reachable}/.corral/bridge\n")
    with shell.up():
        assert shell.run("status").stdout.endswith(" 0 failed\n")


def test_a_directory_with_spaces_and_url_characters_works(reachable):
    ready_to_start()
    shell = Shell(reachable / "my café #1")
    shell.folder.mkdir(mode=0o755)
    with shell.up("--bridge", "--", "rev"):
        assert shell.say("stressed") == "desserts"
        assert shell.run("doctor").stdout.endswith(" 0 failed\n")


def test_an_acp_agent_asks_before_it_runs_a_tool(reachable):
    shell = Shell(reachable)
    with shell.up("--acp", "--", sys.executable, str(SCRIPTED_AGENT), str(reachable)):
        assert "denied purge" in shell.say("run purge", "--answer", "no")
        assert "ran build" in shell.say("run build", "--answer", "yes")
        assert shell.say("picture") == "image.png"
    assert (reachable / "ran").read_text().split() == ["build"]


def test_an_agents_bridge_setting_keeps_its_others_and_the_other_agents(reachable):
    argv = ["--dir", str(reachable / "up"), "--bridge-setting", "agents.scout.budget.runs=5"]
    agents = BridgeStack(up.options_from(up_options.parse(["--bridge", *argv]))).settings.agents
    assert agents.keys() == {"echo", "scout"}
    assert (agents["scout"].budget.runs, agents["scout"].idempotent) == (5, True)


def test_the_gateway_learns_the_prompt_limit_of_a_live_session(reachable):
    def read_limit():
        given = up_options.parse(["--bridge", "--dir", str(reachable / "up")])
        stack = BridgeStack(up.options_from(given))
        served = json.loads(stack.side.front.config_file.read_bytes())["agents"]
        return served["scout"]["prompt_max_bytes"]

    assert read_limit() > 7168
    file = reachable / "up/agents/config/scout/sources.json"
    config = json.loads(file.read_text())
    config["sources"]["a2a"]["runner"] = {"kind": "tamq", "repo": "shop", "socket": "/tamq.sock"}
    file.write_text(json.dumps(config))
    assert read_limit() == 7168


def test_an_existing_a2a_server_answers_in_the_room(reachable):
    ready_to_start()
    shell, port = Shell(reachable), str(free_port())
    argv = [sys.executable, "-m", "corral.local.agents.a2a_echo", port, reachable / "starts"]
    with subprocess.Popen(argv, env=shell.env) as server:
        try:
            with shell.up("--a2a", f"http://127.0.0.1:{port}"):
                assert shell.say("over A2A") == "over A2A"
                assert (
                    "no agent nobody" in shell.run("say", "--agent=nobody", "x", status=64).stderr
                )
        finally:
            server.kill()
    assert len((reachable / "starts").read_text().splitlines()) == 1


@pytest.mark.suite("quick")
@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("-- /no/such", "cannot run '/no/such'"),
        ("-- 'sh -c'", "as separate words"),
        ("rev", "Put -- before"),
        ("--", "expected a command"),
        ("--acp", "--acp needs a command"),
        ("--env KEY=s3cret -- rev", "not NAME=value"),
        ("--env NO_SUCH_VARIABLE -- rev", "is not set"),
        ("--env-file missing -- rev", "missing"),
        ("--model m", "go together"),
        ("--system Rhyme. -- rev", "--system needs --model-url"),
        ("--model m --model-url localhost:11434", "expected a URL"),
    ],
)
def test_a_mistake_is_named_before_anything_starts(line, error, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    assert up.main(shlex.split(line)) in {64, 78}
    printed = capsys.readouterr().err
    assert error in printed
    assert "s3cret" not in printed
    assert not list(tmp_path.iterdir())


@pytest.mark.suite("quick")
def test_a_script_with_windows_line_endings_gets_a_warning(tmp_path):
    script = tmp_path / "agent"
    script.write_bytes(b"#!/bin/sh\r\ncat\r\n")
    script.chmod(0o700)
    (finding,) = OwnAgent({"command": [str(script)]}, "/").check()
    assert "Windows line endings" in finding.text


@pytest.mark.suite("quick")
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_env_files_are_read_as_people_save_them(encoding, tmp_path):
    file = tmp_path / "env"
    lines = ["A=x=y#z ", "", "# note", 'export B = "two words" # why', "C='$HOME'", "D=", "E= # no"]
    file.write_bytes("\r\n".join(lines).encode(encoding))
    agent = OwnAgent({}, "/", env_files=[str(file)])
    assert [agent.environment()[name] for name in "ABCDE"] == [
        "x=y#z",
        "two words",
        "$HOME",
        "",
        "",
    ]
    file.write_text("A=1\nB: 2\n")
    with pytest.raises(ConfigError, match="line 2 is not NAME=value"):
        agent.environment()


def test_the_transcriber_is_remembered_and_the_doctor_misses_it(reachable):
    shell = Shell(reachable)
    (reachable / "hear").write_text('#!/bin/sh\necho "$1"\n')
    (reachable / "hear").chmod(0o700)
    with shell.up("--transcriber", "./hear 'a b'", "--", "cat"):
        pass
    (reachable / "hear").unlink()
    with shell.up():
        sources = json.loads((shell.deployment() / "config/scout/sources.json").read_text())
        assert sources["sources"]["a2a"]["runner"]["transcriber"] == [f"{reachable}/hear", "a b"]
        assert f"{reachable}/hear: No such file" in shell.run("doctor", status=1).stdout
