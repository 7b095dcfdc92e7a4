"""A `--config` file in a sandboxed agent's folder: nothing that the agent writes there counts."""

import os
import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from corral.core.errors import ConfigError
from corral.local.config.read import ConfigFile
from corral.local.config.write import store
from corral.local.starting import options as up_options
from corral.local.starting.reporting import print_finding
from corral.runner.sandbox.confinement import Grant, Sandbox

FILE = Path("corral.toml")
TEXT = "# mine\n[agents.scout]\ncommand = ['cat']\nsandbox = true\n"


@pytest.fixture(autouse=True)
def state(tmp_path, monkeypatch):
    for name in ("home", "agent", "state"):
        (tmp_path / name).mkdir()
    for name in ("HOME", "XDG_STATE_HOME", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path / "agent")
    FILE.write_text(TEXT)
    start("--config corral.toml")
    return tmp_path / "state"


def start(flags="", *, check_agents=False):
    given = up_options.parse(shlex.split(f"--dir ../state {flags}"), check_agents=check_agents)
    store(given.configuration, print_finding, save=given.save)
    return given.configuration.description.agents.get("scout")


def confine(agent, script):
    folder = Path.cwd()
    grant = Grant(writable=[folder])
    return Sandbox(agent.sandbox_plan).confine(["sh", "-c", script], os.defpath, folder, grant)


def test_it_is_never_taken_for_generated():
    shutil.copy(FILE, ".corral.toml.generated")
    assert start().sandbox
    assert FILE.read_text() == TEXT
    start("--save --late-output")
    assert FILE.read_text() == TEXT + "late_output = true\n"


def test_naming_the_generated_file_makes_it_the_users(state):
    (state / "config-path").unlink()
    start("-- cat")
    assert ConfigFile.find(state).generated
    start("--config ../state/corral.toml")
    assert not ConfigFile.find(state).generated


def test_it_stays_read_only_for_a_running_agent_after_a_save(state):
    model = "model_url = 'http://127.0.0.1:1'  # old\nmodel = 'm'"
    FILE.write_text(TEXT.replace("command = ['cat']", model))
    argv = confine(start(), "echo started; read line; echo planted >>corral.toml")
    for name in ("corral.toml.new", "corral.toml.old"):
        Path(name).mkdir()
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as agent:
        assert agent.stdout.readline() == b"started\n"
        start("--save -- rev")
    assert "planted" not in FILE.read_text()
    assert start().runner["command"] == ["rev"]
    assert "# old" in (state / "corral.toml.old").read_text()


def test_a_file_that_appears_after_it_was_gone_must_be_named_again():
    FILE.unlink()
    assert start("--service", check_agents=True).sandbox
    FILE.write_text(TEXT.replace("true", "false"))
    assert start("--service", check_agents=True).sandbox
    with pytest.raises(ConfigError, match="a sandboxed agent could have written"):
        start()
    FILE.write_text(TEXT)
    assert start("--service", check_agents=True).sandbox
    FILE.write_text(TEXT.replace("true", "false"))
    assert not start().sandbox


def test_the_files_that_its_servers_trust_are_read_only():
    FILE.write_text(TEXT + "avatar = 'face.png'\n[synapse]\nlog_config = 'log.yaml'\n")
    for name in ("face.png", "log.yaml"):
        Path(name).touch()
    script = "for f in face.png log.yaml own; do echo planted >$f; done"
    subprocess.run(confine(start(), script), check=True)
    assert [path.name for path in Path().iterdir() if "planted" in path.read_text()] == ["own"]


def test_a_file_that_no_mount_protects_is_named(capsys):
    Path("bot.py").touch()
    FILE.write_text(TEXT + "env_files = ['keys']\n[agents.bot]\ncommand = ['python3', 'bot.py']\n")
    start()
    printed = capsys.readouterr().err
    assert f"could create the missing {Path.cwd()}/keys" in printed
    assert f"a sandboxed agent can change {Path.cwd()}/bot.py" in printed


def test_a_warning_sends_no_control_character_to_the_terminal(capsys):
    Path("\x1b[2J.py").touch()
    FILE.write_text(TEXT + '[agents.bot]\ncommand = ["python3", "\\u001b[2J.py"]\n')
    start()
    printed = capsys.readouterr().err
    assert "\x1b" not in printed
    assert f"can change {Path.cwd()}/\\x1b[2J.py" in printed
