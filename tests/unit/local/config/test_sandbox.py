"""The settings of `--sandbox`, and the paths that a program brings into it."""

from unittest.mock import patch

import pytest
from click.testing import CliRunner

from corral.core.errors import CorralError
from corral.cowboy.main import cli
from corral.local.backups.create import _list_outside
from corral.local.config.agents import read_agent
from corral.local.config.write import store
from corral.local.sandbox import main as sandbox
from corral.local.stack.cowboy import RUNNER, AgentStack, Options
from corral.local.starting import options as up_options
from corral.local.starting.reporting import print_finding
from corral.runner.sandbox.programs import list_program_paths
from tests.harness.agents.lab import write, write_script


@pytest.fixture
def configure(tmp_path, monkeypatch):
    (tmp_path / "work").mkdir()
    (tmp_path / "link").symlink_to(".")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path / "work")

    def configure(line):
        words = [f"--dir={tmp_path}/up", *line.split()]
        return up_options.parse(words, check_agents=False).configuration

    return configure


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("--sandbox", "needs an agent"),
        ("--sandbox-readable=/srv -- cat", "need --sandbox"),
        ("--sandbox --sandbox-readable=~ -- cat", "your home"),
        ("--sandbox --shared-project=all=../.. --acp -- cat", "your home"),
        ("--sandbox --sandbox-readable=/run -- cat", "your other processes"),
        ("--sandbox --sandbox-readable=/proc/1 -- cat", "your other processes"),
        ("--sandbox --sandbox-readable=~/link -- cat", "your home"),
        ("--sandbox --project=a=~/a --shared-project=b=~/a --acp -- cat", "source of clones"),
        ("--sandbox --project=a=~/a --sandbox-writable=~/a/.git --acp -- cat", "source of clones"),
        ("--sandbox --sandbox-writable=~/up/run -- cat", "the deployment"),
    ],
)
def test_a_sandbox_that_would_not_confine_is_refused(configure, line, error):
    with pytest.raises(CorralError, match=error):
        configure(line)


def test_the_home_cannot_be_the_working_directory(configure, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(CorralError, match="a folder of its own"):
        configure("--sandbox -- cat")


def test_the_plan_hides_every_secret_and_freezes_what_corral_trusts(configure, tmp_path):
    config = f"""[agents.scout]
        kind = "acp"
        command = ["cat"]
        sandbox = true
        working_directory = "work"
        projects.shop.path = "{tmp_path}/shop"
        account = "@bot:example.org"
        account_password_file = "password"
        [agents.other]
        kind = "acp"
        command = ["cat"]
        env_files = ["keys"]
        mcp_servers.tool = {{ command = "cat", env_files.KEY = "token" }}
        account = "@other:example.org"
        account_token_file = "login"
        [bridge]
        allowed_senders = ["@me:example.org"]"""
    write(tmp_path / "corral.toml", config)
    write(tmp_path / "shop/.git", "gitdir: ../main/.git/worktrees/shop")
    described = configure("--config=../corral.toml").description
    plan = described.agents["scout"].sandbox_plan
    hidden = "up state/corral config/systemd/user work/.corral password login keys token"
    assert set(plan.hidden) == {tmp_path / name for name in hidden.split()}
    frozen = {tmp_path / name for name in ("corral.toml", "shop", "main/.git")}
    assert {path.resolve() for path in plan.frozen} == frozen
    assert plan.readable == plan.writable == ()


def test_the_runner_gets_the_plan_and_no_control_socket(configure, tmp_path_factory):
    base = tmp_path_factory.mktemp("up")  # short enough for a socket
    agents = configure("--sandbox -- cat").description.agents
    runner = AgentStack(Options(base=base, agents=agents)).supervisor.services[RUNNER]
    words = runner.command(1)
    with patch("corral.runner.main.main", return_value=0) as serve:
        result = CliRunner().invoke(cli, words[words.index("runner") :], env=runner.environment)
    assert result.exit_code == 0, result.output
    plan = serve.call_args.args[0].inheritance.sandbox.plan
    assert plan.hidden == agents["scout"].sandbox_plan.hidden
    assert plan.readable == (base / "agent-bin", base / "run/scout/reply")


def test_a_login_runs_inside_and_gets_no_other_variables(configure, tmp_path, monkeypatch):
    monkeypatch.setenv("KEY", "private")
    plan = configure("--sandbox -- cat").description.agents["scout"].sandbox_plan
    with patch.object(sandbox, "_run_command") as execute, pytest.raises(SystemExit):
        sandbox.execute_inside(plan, ["cat"])
    _, argv, variables = execute.call_args.args
    assert argv[0].endswith("/bwrap")
    assert (variables["HOME"], variables.get("KEY")) == (f"{tmp_path}/up/homes/scout", None)


def test_a_live_session_cannot_have_a_sandbox(tmp_path):
    table = {"kind": "tamq", "repo": "shop", "socket": "/socket", "sandbox": True}
    with pytest.raises(CorralError, match="cannot confine"):
        read_agent(table, tmp_path, tmp_path)


@pytest.mark.parametrize("save", [False, True])
def test_only_no_sandbox_ends_a_sandbox(configure, tmp_path, save):
    (tmp_path / "up").mkdir()
    for line in ("--sandbox --sandbox-readable=/srv -- cat", "", "-- rev", "--no-sandbox"):
        configuration = configure(line)
        store(configuration, print_finding, save=save)
        plan = configuration.description.agents["scout"].sandbox_plan
        assert plan is None if line == "--no-sandbox" else str(*plan.readable) == "/srv"
    assert not configure("").description.agents["scout"].sandbox


def test_an_adapter_brings_its_packages_and_its_node_but_no_state(tmp_path):
    local, nvm = tmp_path / ".local", tmp_path / ".nvm/v22"
    write_script(nvm / "bin/node")
    script = local / "lib/node_modules/adapter/index.js"
    write(script, "#!/usr/bin/env -S node --quiet\n")
    script.chmod(0o755)
    (local / "bin").mkdir()
    (local / "bin/adapter").symlink_to(script)
    paths = list_program_paths(["adapter"], f"{local}/bin:{nvm}/bin")
    assert paths == [local / "bin/adapter", script.parents[1], nvm / "bin/node", nvm / "lib"]


def test_a_program_that_the_agent_can_change_brings_nothing_from_outside(tmp_path):
    work, key = tmp_path / "work", tmp_path / "key"
    write(key, "private")
    write(work / "script", f"#!{key}\n")
    (work / "link").symlink_to(key)
    for program in (work / "script", work / "link"):
        assert key in {path.resolve() for path in list_program_paths([str(program)], "")}
        confined = list_program_paths([str(program)], "", [work])
        assert key not in {path.resolve() for path in confined}


def test_a_moved_deployment_does_not_log_in_to_the_original_home(configure, tmp_path):
    (old := tmp_path / "up").mkdir()
    store(configure("--sandbox -- cat"), print_finding, save=False)
    assert sandbox.read_plan(old, None).home == old / "homes/scout"
    with pytest.raises(CorralError, match="start it once"):
        sandbox.read_plan(old.rename(tmp_path / "new"), None)


@pytest.mark.parametrize("is_confined", [False, True])
def test_a_backup_does_not_call_a_private_homes_login_absent(tmp_path, is_confined):
    lines = _list_outside({"agents": {"scout": {"sandbox": is_confined}}}, tmp_path)
    assert ("private home is in the backup" in lines[-1]) == is_confined
