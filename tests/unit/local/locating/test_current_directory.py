"""Commands take no deployment, setting or program from a place that an agent can write."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from corral import programs
from corral.local import terminal
from corral.local.config.write import store
from corral.local.locating import own_path
from corral.local.saying import routes
from corral.local.servers import synapse
from corral.local.stack import lifecycle, location, unit_file
from corral.local.stack.own_agent import OwnAgent
from corral.local.stack.topology import IMPORT_ROOT, base_environment
from corral.local.starting import options as up_options
from corral.local.starting import start
from corral.local.starting.reporting import print_finding
from corral.main import cli
from corral.tamq.agents.commands import command

OLD = Path(".corral/up")


def run(line, status=0, typed=""):
    result = CliRunner().invoke(cli, line.split(), input=typed, catch_exceptions=False)
    assert result.exit_code == status, result.output
    return result


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)


@pytest.fixture(autouse=True)
def work(tmp_path, monkeypatch):
    """A working directory with a planted deployment and programs, none of which may run."""
    work = tmp_path / "work"
    write(work / OLD / "env", f"export COWBOY_CONFIG_DIR=x\nexport PATH={work}/bin\n")
    for name in ("cowboy", "systemctl", "redis-server", "uname", "python3.15"):
        for folder in (work, work / "bin"):
            write(folder / name, f'#!/bin/sh\necho "$0" >>{tmp_path}/ran\n')
    for name in ("cowboy", "systemctl"):
        write(tmp_path / "stubs" / name, "#!/bin/sh\nexit 1\n")
    (tmp_path / "ran").touch()
    monkeypatch.setenv("PATH", f"{tmp_path}/stubs", prepend=":")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "config"))
    monkeypatch.setattr(routes, "STARTING_S", 0)
    monkeypatch.chdir(work)
    yield work
    assert (tmp_path / "ran").read_text() == ""


def install_service(directory):
    write(unit_file.find_path(), unit_file.format_unit(directory, bridge=False))


@pytest.mark.parametrize(
    "line",
    [
        *("status", "doctor", "messages", "trace x", "dismiss x", "clones", "console", "logs"),
        *(
            "say hi",
            "sandbox -- true",
            "backup ../copy",
            "service install",
            "service install -- cat",
        ),
        *("up", "up --check", "up --print-dir", "up --config new.toml --save"),
    ],
)
def test_an_unnamed_folder_is_refused_and_nothing_takes_its_place(line):
    os.mkfifo(OLD / "lock")  # opening it would hang
    assert "pass --dir .corral/up once" in run(line, 78, typed="yes\n").stderr
    assert not location.find_state_folder().exists()


@pytest.mark.parametrize(("line", "status"), [("status", 1), ("up --print-dir", 0)])
def test_dir_is_needed_once_and_is_recorded_outside_the_folder(work, line, status):
    run(f"{line} --dir {OLD}", status)
    assert run("up --print-dir").stdout == f"{work / OLD}\n"
    assert list(OLD.iterdir()) == [OLD / "env"]


@pytest.mark.suite("ci")
@pytest.mark.parametrize(("line", "status"), [("status", 1), ("up --print-dir", 0)])
def test_a_terminal_is_asked_until_the_answer_is_yes(monkeypatch, line, status):
    monkeypatch.setattr(terminal, "has_terminal", lambda: True)
    for typed in ("", "\n", "no\n"):
        run(line, 78, typed)
    assert "[y/N]" in run(line, status, "y\n").stderr
    assert "[y/N]" not in run(line, status).stderr


def test_trust_does_not_cover_a_replacement_or_a_link(work):
    run(f"up --print-dir --dir {OLD}")
    OLD.with_name("bridge").symlink_to("up")
    run("up --bridge --print-dir", 78)
    OLD.rename("moved")
    OLD.symlink_to(work / "moved")
    run("up --print-dir", 78)
    OLD.unlink()
    shutil.copytree("moved", OLD)
    run("up --print-dir", 78)


def test_a_link_that_the_user_named_is_trusted(work):
    OLD.parent.rename("disk")
    OLD.parent.symlink_to("disk")
    run(f"up --print-dir --dir {OLD}")
    assert run("up --print-dir").stdout == f"{work}/disk/up\n"


def test_the_services_folder_counts_as_named(work):
    install_service(work / OLD)
    assert run("up --print-dir").stdout == f"{work / OLD}\n"


def test_another_deployment_is_used_with_a_warning_but_not_backed_up():
    directory = location.default_directory(location.BRIDGE)
    write(directory / "corral.toml", "")
    result = run("status", 1)
    assert str(directory) in result.stdout
    assert "warning: not using" in result.stderr
    run("backup ../copy", 78)


def test_a_named_deployment_supplies_only_settings():
    write(OLD / "network.json", json.dumps({"LD_AUDIT": "x.so", "HTTPS_PROXY": "proxy"}))
    variables = programs.build_variables([OLD], "/bin")
    assert "LD_AUDIT" not in variables
    expected = {"PATH": "/bin", "HTTPS_PROXY": "proxy", "COWBOY_CONFIG_DIR": "x"}
    assert variables.items() >= expected.items()


def test_a_start_writes_through_no_planted_link(tmp_path):
    OLD.with_name(".gitignore").symlink_to(tmp_path / "outside")
    with lifecycle.locked(tmp_path / "new"):
        assert not (tmp_path / "outside").exists()


@pytest.mark.parametrize("entry", ["", ".", "bin"])
def test_a_relative_path_entry_supplies_no_program(tmp_path, monkeypatch, entry):
    monkeypatch.setenv("PATH", entry, prepend=":")
    run(f"status --dir {OLD}", 1)
    install_service(tmp_path / "served")
    run("service status", 69)
    assert command("cowboy") == [f"{tmp_path}/stubs/cowboy"]


def test_only_the_agent_keeps_a_path_entry_that_its_sandbox_writes(work, tmp_path, monkeypatch):
    shutil.rmtree(OLD)
    safe = own_path.build_path()
    (tmp_path / "link").symlink_to(work / "bin")
    monkeypatch.setenv("PATH", f"{work}/bin:{tmp_path}/link:{safe}")
    seen = []

    def record_paths(directory, *_):
        with lifecycle.locked(directory):
            store(
                up_options.parse(["--sandbox", "--", "cat"]).configuration,
                print_finding,
                save=False,
            )
        seen.append(base_environment()["PATH"])
        seen.append(OwnAgent({}, "/").select_variables()["PATH"])
        seen.append(OwnAgent({}, "/", sandbox=True).select_variables()["PATH"])

    monkeypatch.setattr(start, "run_locked", record_paths)
    run("up --sandbox -- cat")
    assert seen == [safe, safe, os.environ["PATH"]]
    assert own_path.build_path() == safe


def test_a_sandbox_hides_named_deployments_and_freezes_corrals_code(work, tmp_path, monkeypatch):
    write(work / "below" / OLD / "env", "")
    run(f"up --print-dir --dir below/{OLD}")
    install_service(work / "served")
    monkeypatch.syspath_prepend(work / "modules")
    words = [
        f"--dir={tmp_path}/new",
        "--sandbox",
        f"--sandbox-writable={IMPORT_ROOT.parent}",
        "--",
        "cat",
    ]
    plan = up_options.parse(words, check_agents=False).own.sandbox_plan
    assert {work / "below" / OLD, work / "served"} <= set(plan.hidden)
    assert {work / "modules", IMPORT_ROOT.parent} <= set(plan.frozen)


def test_an_installation_takes_no_synapse_from_beside_its_environment(work, monkeypatch):
    write(work / ".venv-synapse/bin/python", "")
    write(work / ".venv/lib/synapse.py", "")
    monkeypatch.syspath_prepend(work / ".venv/lib")
    monkeypatch.delenv(synapse.PYTHON_VARIABLE, raising=False)
    monkeypatch.setattr(sys, "prefix", f"{work}/.venv")
    monkeypatch.setattr(synapse, "__file__", f"{work}/.venv/lib/corral/local/servers/synapse.py")
    assert synapse.find_python() == Path(sys.executable)


def test_python_m_imports_nothing_from_the_current_directory(work):
    write(work / "click.py", "raise SystemExit(3)")
    argv = [sys.executable, "-m", "corral.main", "--version"]
    assert subprocess.check_output(argv, env=base_environment()).startswith(b"corral")


def test_the_entry_script_lets_the_current_directory_choose_no_python(work, tmp_path):
    shim = f"#!/bin/sh\npwd >{tmp_path}/asked\nexit 1\n"  # pyenv's reads ./.python-version
    write(tmp_path / "stubs/python3.15", shim)
    variables = {
        "PATH": f":.:bin:{work}/bin:{os.environ['PATH']}",
        "CORRAL_PYTHON": "python3.15",
        "CORRAL_VENV": f"{tmp_path}/venv",
    }
    assert subprocess.call([IMPORT_ROOT.parent / "corral", "setup"], env=variables) == 69
    assert (tmp_path / "asked").read_text() == f"{IMPORT_ROOT.parent}\n"
