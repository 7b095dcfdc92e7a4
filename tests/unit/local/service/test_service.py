"""Which deployment a command means, and how the service restarts.

`systemctl` is a stub that records its calls. tests/vm/test_install.py uses a real systemd.
"""

import json
import os
import shlex
import subprocess
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

import pytest
from click.testing import CliRunner

from corral.cowboy import planned_restart
from corral.local import say
from corral.local.accounts import cross_signing
from corral.local.backups.outside import list_unusable
from corral.local.locating.lookup import Purpose, find_deployment
from corral.local.sandbox.main import read_plan
from corral.local.saying import routes
from corral.local.servers import config_files
from corral.local.service import main as service
from corral.local.stack import lifecycle, location, unit_file
from corral.main import cli
from corral.runner.protocol.restart_lock import is_restarting

SYSTEMCTL = '#!/bin/sh\nshift 2\necho "$@" >>"$0.calls"\n[ $1 != show ] || cat "$0.state"\n'
STOPPED = "ActiveState=inactive\nSubState=dead\nUnitFileState=enabled\n"
RUNNING = "ActiveState=active\nSubState=running\nUnitFileState=enabled\n"
ACCOUNT = "--account @bot:example.org --allow @me:example.org --password-file password"


def run(line, status=0, **variables):
    with mock.patch.dict(os.environ, variables):
        result = CliRunner().invoke(cli, shlex.split(line), catch_exceptions=False)
    assert result.exit_code == status, result.output
    return result


@pytest.fixture
def trial(tmp_path, monkeypatch):
    """The stopped deployment that the README's trial leaves for the current directory."""
    (tmp_path / "systemctl").write_text(SYSTEMCTL)
    (tmp_path / "systemctl").chmod(0o755)
    (tmp_path / "systemctl.state").write_text(STOPPED)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.delenv("CORRAL_ENTRY", raising=False)
    monkeypatch.setattr(os, "sync", lambda: None)
    (tmp_path / "clone").mkdir()
    monkeypatch.chdir(tmp_path / "clone")
    return leave_trial()


def leave_trial():
    directory = location.default_directory(location.BRIDGE)
    with lifecycle.locked(directory):
        (directory / "corral.toml").write_text('[bridge]\n[agents.scout]\ncommand = ["rev"]\n')
        (directory / "env").write_text(f"export BRIDGE_CONFIG={directory}/bridge.json\n")
    os.utime(directory / "lock", (1, 1))
    return directory


@pytest.fixture
def served(trial):
    """The stopped service, installed after the trial."""
    Path("password").write_text("secret")
    run(f"service install {ACCOUNT} --env KEY -- cat", 1, KEY="saved")
    directory = unit_file.read_directory()
    (directory / "usage.txt").touch()
    return directory


@contextmanager
def running(served, *, has_caller=False):
    """Yield a list, which afterwards has the jobs that systemd was given."""
    Path("../systemctl.state").write_text(RUNNING + ("ControlGroup=/\n" if has_caller else ""))
    calls = Path("../systemctl.calls")
    calls.write_text("")
    jobs = []
    with lifecycle.locked(served):
        yield jobs
    jobs += [call for call in calls.read_text().splitlines() if "start" in call or "stop" in call]


def edit(served, old, new):
    file = served / "corral.toml"
    file.write_text(file.read_text().replace(old, new))


@pytest.mark.suite("ci")
def test_install_after_a_trial_means_the_service_and_keeps_its_key(served, trial):
    with lifecycle.locked(trial):
        assert f"using the service in {served}" in run("service install", 1).stderr
    assert unit_file.read_directory() == served != trial
    assert unit_file.read_variables(served)["KEY"] == "saved"


@pytest.mark.suite("ci")
def test_a_service_of_agents_keeps_its_address_and_starts_no_bridge(trial):
    run("service install --agents-only --listen 127.0.0.1:1 -- cat", 1)
    run("service install -- tac", 1)
    assert unit_file.read_directory() != trial
    assert "--bridge" not in unit_file.find_path().read_text()
    saved = run("up --check").stdout
    assert "agents_only = true" in saved
    assert 'listen = "127.0.0.1:1"' in saved


@pytest.mark.suite("ci")
def test_install_with_a_new_agent_says_what_it_replaces(served):
    printed = run("service install -- tac", 1).stderr
    assert "agent scout: tac replaces cat" in printed
    assert "agents.scout keeps env" in printed
    edit(served, 'env = ["KEY"]', "")
    printed = run("service install", 1).stderr
    assert "no agent uses KEY any more" in printed
    assert "replaces" not in printed


def test_repeating_install_keeps_an_edit_and_the_saved_variables(served):
    edit(served, 'env = ["KEY"]', 'env = ["KEY", "OTHER"]  # mine\nturn_timeout_s = 9')
    text = (served / "corral.toml").read_text()
    run("service install", 1, OTHER="added")
    run(f"service install {ACCOUNT} --env KEY -- cat", 1)
    assert (served / "corral.toml").read_text() == text
    assert unit_file.read_variables(served).items() >= {("KEY", "saved"), ("OTHER", "added")}


@pytest.mark.suite("ci")
def test_repeating_install_keeps_what_other_flags_saved(served):
    run("service install --late-output --homeserver http://127.0.0.1:1", 1)
    run(f"service install {ACCOUNT} --env KEY -- cat", 1)
    text = (served / "corral.toml").read_text()
    assert "late_output = true" in text
    assert "homeserver_url" in text


@pytest.mark.suite("ci")
def test_install_with_flags_from_another_directory_names_dir(served, tmp_path):
    os.chdir(tmp_path)
    run("service install", 1)
    saved = (served / "corral.toml").read_text()
    printed = run("service install -- tac", 64).stderr
    assert f"--dir {served}" in printed
    assert "uninstall" not in printed
    assert (served / "corral.toml").read_text() == saved


@pytest.mark.suite("ci")
def test_other_commands_prefer_what_runs_here_and_then_the_service(served, trial, tmp_path, capsys):
    assert find_deployment(None) == served
    with lifecycle.locked(trial), lifecycle.locked(served):
        assert find_deployment(None) == trial
    assert f"using the deployment in {trial}" in capsys.readouterr().err
    os.chdir(tmp_path)
    assert find_deployment(None) == served
    assert capsys.readouterr().err == ""
    assert leave_trial() == find_deployment(None)
    with lifecycle.locked(served):
        assert find_deployment(None, Purpose.HAND_OFF) == served


@pytest.mark.suite("ci")
def test_a_service_with_its_own_dir_belongs_to_where_it_was_installed(trial, tmp_path):
    run("service install --dir ../own -- cat", 1)
    assert find_deployment(None) == tmp_path / "own"
    assert run("up --bridge --print-dir").stdout == f"{trial}\n"


@pytest.mark.suite("ci")
def test_without_a_service_install_takes_the_deployment_that_started_last(served):
    run("service uninstall")
    assert "not installed" in run("service restart", 64).stderr
    run("service install", 1, KEY="new")
    assert unit_file.read_directory() == served


@pytest.mark.suite("ci")
def test_the_services_config_file_selects_it_from_any_directory(trial, tmp_path):
    Path("my.toml").write_text('[agents.a]\ncommand = ["cat"]\nenv = ["KEY"]\n')
    run("service install --config my.toml", 1, KEY="saved")
    os.chdir(tmp_path)
    run("up --check --config clone/my.toml")
    assert "installed" in run("service install --config clone/my.toml", 1).stderr


@pytest.mark.suite("ci")
def test_check_reads_the_services_file_with_its_saved_key(served, trial):
    assert run("up --check").stdout.startswith(f"# {served}/corral.toml")
    edit(served, "command =", "comand =")
    assert "agents.scout.comand" in run("up --check", 78).stderr
    assert run("up --check --bridge").stdout.startswith(f"# {trial}/corral.toml")


@pytest.mark.parametrize("action", ["install", "restart"])
def test_a_restart_is_one_job_and_a_typo_prevents_it(served, action):
    with running(served) as jobs:
        run(f"service {action}")
        edit(served, "command =", "comand =")
        assert "agents.scout.comand" in run(f"service {action}", 78).stderr
    assert jobs == ["restart corral.service"]


@pytest.mark.parametrize("mistake", ['{"welcom": false}', '{"welcome": false,}'])
def test_a_mistake_in_an_edited_json_file_prevents_a_restart(served, mistake):
    config_files.write(served / "bridge.json", {})
    (served / "bridge.json").write_text('{"welcome": false}')
    run("up --check")
    (served / "bridge.json").write_text(mistake)
    with running(served) as jobs:
        for command in ("up --check", "service restart"):
            assert f"{served}/bridge.json" in run(command, 78).stderr
    assert not jobs


def test_a_restart_in_a_terminal_asks_about_the_keys_of_a_new_account(served, monkeypatch):
    monkeypatch.setattr(cross_signing, "has_terminal", lambda: True)
    edit(served, "@bot:", "@other:")
    with running(served):
        run("service restart")
    plan = json.loads((served / cross_signing.PLAN_FILE).read_text())
    assert plan == {"replace": [], "ask": ["@other:example.org"]}


@pytest.mark.suite("ci")
def test_a_folder_that_is_gone_is_named_with_its_setting(served):
    edit(served, '/clone"', '/gone"')
    assert "agents.scout: working_directory: " in run("service install", 78).stderr


def test_restart_refuses_a_variable_that_only_the_shell_has(served):
    edit(served, '"KEY"', '"OTHER"')
    with running(served) as jobs:
        printed = run("service restart", 64, OTHER="1").stderr
    assert "OTHER" in printed
    assert "service install" in printed
    assert not jobs


@pytest.mark.suite("ci")
def test_the_service_keeps_its_proxy_until_it_is_emptied(served, monkeypatch):
    for name in ("https_proxy", "HTTPS_PROXY"):
        monkeypatch.delenv(name, raising=False)
    run("service install", 1, HTTPS_PROXY="http://127.0.0.1:1")
    run("service install", 1)
    assert unit_file.read_variables(served)["HTTPS_PROXY"] == "http://127.0.0.1:1"
    run("service install", 1, HTTPS_PROXY="")
    assert "HTTPS_PROXY" not in unit_file.read_variables(served)


@pytest.mark.parametrize(("action", "base"), [("install", "agents"), ("restart", ".")])
def test_ctrl_c_during_the_wait_restarts_nothing_and_now_skips_the_wait(served, action, base):
    for folder in ("config/scout", "run/scout/control.sock", "run/removed/control.sock"):
        (served / base / folder).mkdir(parents=True)
    with mock.patch.object(planned_restart, "ask", side_effect=KeyboardInterrupt) as ask:
        with running(served) as jobs:
            assert "not restarted" in run(f"service {action}", 130).stderr
        assert not jobs
        os.chdir("../corral")  # `--now` is no flag that needs `--dir`
        with running(served) as jobs:
            run(f"service {action} --now")
        assert jobs == ["restart corral.service"]
    asked = [call.args[0] for call in ask.call_args_list]
    assert asked == [served / base / "run/scout/control.sock"]


def test_only_a_restart_from_outside_is_announced_to_the_runners(served, monkeypatch):
    def record_job(*words, systemctl=service._systemctl):
        if words[0] in ("restart", "stop"):
            announced.append(is_restarting(served / "run/scout"))
        return systemctl(*words)

    announced = []
    monkeypatch.setattr(service, "_systemctl", record_job)
    for folder in ("config/scout", "run/scout/control.sock"):
        (served / folder).mkdir(parents=True)
    for has_caller in (False, True):
        with running(served, has_caller=has_caller):
            run("service restart --now")
    run("service uninstall")
    assert announced == [True, False, False]


def test_install_by_an_agent_keeps_the_services_variables(served):
    saved = unit_file.read_variables(served)
    with running(served, has_caller=True) as jobs:
        run("service install", KEY="the agent's", PYTHONPATH="/the/runners")
    assert jobs == ["restart --no-block corral.service"]
    assert unit_file.read_variables(served) == saved


@pytest.mark.parametrize("action", ["install", "restart"])
def test_the_service_does_not_start_in_a_folder_that_a_terminal_uses(served, action, monkeypatch):
    monkeypatch.setattr(lifecycle, "LOCK_WAIT_S", 0.01)
    with lifecycle.locked(served):
        assert "another `corral up`" in run(f"service {action}", 69).stderr


@pytest.mark.suite("ci")
@pytest.mark.parametrize("command", ["doctor", "status"])
def test_a_stopped_deployment_is_one_line_with_its_start_command(served, trial, command):
    (line,) = run(command, 1).stdout.splitlines()
    assert line.endswith("start it with: corral service restart")
    (line,) = run(command, 1, BRIDGE_CONFIG=f"{trial}/bridge.json").stdout.splitlines()
    assert line.endswith(f"start it with: corral up --dir {trial}")
    report = json.loads(run(f"{command} --json --dir {served}", 1).stdout)
    assert not report["healthy"]
    assert [line["level"] for line in report["lines"]] == ["bad"]


@pytest.mark.suite("ci")
@pytest.mark.parametrize("command", ["messages", "trace 1", "backup copy"])
def test_other_commands_name_the_start_command_too(served, command, monkeypatch):
    monkeypatch.setattr(os, "umask", lambda mask: mask)
    assert "start it with: corral service restart" in run(command, 69).stderr


@pytest.mark.suite("ci")
def test_say_names_the_start_command(served, monkeypatch, capsys):
    monkeypatch.setattr(routes, "STARTING_S", 0.01)
    assert say.main(["hi"]) == 69
    assert "start it with: corral service restart" in capsys.readouterr().err


@pytest.mark.suite("ci")
def test_a_restore_lists_the_settings_whose_paths_are_gone(tmp_path):
    gone = str(tmp_path / "gone")
    lost = {
        "command": ["python3", gone],
        "env_files": [str(tmp_path), gone],
        "token_file": gone,
        "projects": {"shop": {"path": gone}},
        "mcp_servers": {"wiki": {"header_files": {"Key": gone}}},
        "system": "/not/a/path",
    }
    kept = {"command": ["cat"], "working_directory": str(tmp_path / "new/work/kept")}
    lines = list_unusable({"agents": {"lost": lost, "kept": kept}}, tmp_path / "new")
    keys = "command env_files token_file projects.shop.path mcp_servers.wiki.header_files.Key"
    assert lines == [
        f"agents.lost.{key}: {gone}: No such file or directory" for key in keys.split()
    ]


@pytest.mark.suite("full")  # it needs bubblewrap
def test_a_sandbox_is_saved_and_hides_the_accounts_password(served):
    assert "stay behind" in run("service install --sandbox", 1).output
    assert "stay behind" not in run("service install", 1).output
    assert "sandbox = true" in run("up --check").stdout
    assert Path("password").absolute() in read_plan(served, None).hidden


@pytest.mark.suite("full")  # it needs bubblewrap
def test_an_install_suggests_a_rehearsal_for_each_project_with_sandboxed_clones(served, tmp_path):
    for name in ("shop", "wiki"):
        subprocess.run(["git", "init", "-q", tmp_path / name], check=True)
    projects = "--project shop=../shop --shared-project wiki=../wiki"
    with running(served):
        assert "rehearse" not in run(f"service install {projects} --acp -- cat").output
        printed = run("service install --sandbox").output
        assert "rehearse" not in run("service restart").output
    command = f"corral sandbox --dir {served} --agent scout --project shop -- make test"
    assert printed.endswith(f"{command}\n")
    assert "--project wiki" not in printed
    Path("../systemctl.state").write_text(STOPPED)
    assert "rehearse" not in run("service install", 1).output


@pytest.mark.parametrize("save", ["", "--save"])
def test_what_a_list_flag_removed_comes_last_with_a_command_that_adds_it(served, save):
    printed = run(f"service install {save} --allow @kim:example.org --env NEW", 1, NEW="1").output
    alerts, deleted, removed, command = printed.splitlines()[-4:]
    assert "alerts now go to @kim" in alerts
    assert "KEY any more, so its saved value is deleted" in deleted
    assert removed.endswith("bridge.allowed_senders: @me:example.org")
    assert "removed from" not in run(command.partition(": corral ")[2], 1).output
    assert '["@kim:example.org", "@me:example.org"]' in (served / "corral.toml").read_text()
    run("service install --allow @kim:example.org", 1)
    assert "@me:" not in (served / "corral.toml").read_text()


def test_add_takes_only_the_named_variable_from_another_shell(served, tmp_path, monkeypatch):
    before = unit_file.read_variables(served)
    monkeypatch.chdir(tmp_path)
    run("service install --add --env NEW", 1, NEW="1", KEY="personal", PATH=f"{tmp_path}:/bin")
    assert unit_file.read_variables(served) == before | {"NEW": "1"}
    assert 'env = ["KEY", "NEW"]' in run("up --check").stdout
