"""The settings of `--sandbox`, and the paths that a program brings into it."""

import pytest

from corral.core.errors import CorralError
from corral.cowboy.runner.sandbox.programs import list_program_paths
from corral.local import sandbox, up_options
from corral.local.backups.create import _list_outside
from corral.local.config import sandboxes
from corral.local.config.agents import read_agent
from tests.harness.agents.lab import write, write_script


@pytest.fixture
def configure(tmp_path, monkeypatch):
    (tmp_path / "work").mkdir()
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
        ("--sandbox --project=a=~/a --sandbox-writable=~/a/.git --acp -- cat", "source of clones"),
        ("--sandbox --sandbox-writable=~/up/run -- cat", "the deployment"),
    ],
)
def test_a_sandbox_that_would_not_confine_is_refused(configure, line, error):
    with pytest.raises(CorralError, match=error):
        configure(line)


def test_a_live_session_cannot_have_a_sandbox(tmp_path):
    table = {"kind": "tamq", "repo": "shop", "socket": "/socket", "sandbox": True}
    with pytest.raises(CorralError, match="cannot confine"):
        read_agent(table, tmp_path, tmp_path)


@pytest.mark.parametrize("save", [False, True])
def test_only_no_sandbox_ends_a_sandbox(configure, tmp_path, save):
    (tmp_path / "up").mkdir()
    for line in ("--sandbox --sandbox-readable=/srv -- cat", "", "-- rev", "--no-sandbox"):
        configuration = configure(line)
        configuration.store(save=save)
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
    sandboxes.store_plans(configure("--sandbox -- cat").description.agents, old)
    assert sandbox.read_plan(old, None).home == old / "homes/scout"
    with pytest.raises(CorralError, match="start it once"):
        sandbox.read_plan(old.rename(tmp_path / "new"), None)


@pytest.mark.parametrize("is_confined", [False, True])
def test_a_backup_does_not_call_a_private_homes_login_absent(tmp_path, is_confined):
    lines = _list_outside({"agents": {"scout": {"sandbox": is_confined}}}, tmp_path)
    assert ("private home is in the backup" in lines[-1]) == is_confined
