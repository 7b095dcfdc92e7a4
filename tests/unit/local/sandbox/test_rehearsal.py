"""`corral sandbox --project`, with real git and bubblewrap, before a deployment's first start."""

import io
import os
import shutil
import signal
import socket
import subprocess
import sys
import tomllib
from unittest.mock import AsyncMock

import pytest

from corral.local import terminal
from corral.local.sandbox import host_offers
from corral.local.sandbox import main as sandbox
from corral.local.stack.topology import IMPORT_ROOT
from corral.runner.rehearsal import checks
from tests.harness import conda
from tests.harness.agents.lab import write, write_script
from tests.unit.local.config.test_sandbox import configure as configure  # noqa: PLC0414
from tests.unit.runner.turns.test_clones import run_script

REPOSITORIES = """set -e; git init -q --bare -b main server; git init -q -b main shop; cd shop
git config user.name Me; git config user.email me@example.org; git remote add origin ../server
echo .env >.gitignore; echo A=b >.env; echo pass >app.py; git add .; git commit -qm 'feat: start'
git push -qu origin main"""
CONNECT = "python3 -c 'import socket; socket.create_connection((\"localhost\", {port}))'"


@pytest.fixture
def rehearse(configure, tmp_path, monkeypatch, capfd, blockbuster):
    blockbuster.deactivate()
    run_script(REPOSITORIES, tmp_path)
    write_script(tmp_path / "bin/sync", "")  # the real one waits for every other test
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:/usr/bin:{os.environ['PATH']}")

    def rehearse(script, *settings, program="cat", as_agent=False):
        """`as_agent` gives the script the agent's clone and its way to the forge."""
        table = f"""[agents.scout]
            kind = "acp"
            command = ["{program}"]
            isolate = true
            projects.shop.path = "~/shop"
            sandbox_writable = ["~/server"]"""
        write(tmp_path / "up/corral.toml", "\n".join([table, *settings, ""]))
        command = ["--", "sh", "-ec", script] if script else []
        with monkeypatch.context() as patch:
            if as_agent:
                patch.setattr(checks, "find_commit_to_check", AsyncMock(return_value=""))
            status = sandbox.main([f"--dir={tmp_path}/up", "--project=shop", *command])
        report = capfd.readouterr().out
        assert status == int("FAILED" in report)
        assert not list(tmp_path.glob("up/.try-*"))
        return report

    return rehearse


def list_files(folder):
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_hooks_run_confined_and_nothing_is_copied_or_pushed(rehearse, tmp_path):
    hook = f"git diff --cached --name-only >~/staged; touch {tmp_path}/shop/escaped; true"
    write_script(tmp_path / "shop/.git/hooks/pre-commit", hook)
    hook = "read -r _ commit _; git ls-tree --name-only $commit >~/offered"
    write_script(tmp_path / "shop/.git/hooks/pre-push", hook)  # that of Git LFS would upload them
    run_script("cd shop; touch unpushed; git add .; git commit -qnm more", tmp_path)
    before = list_files(tmp_path / "shop") | list_files(tmp_path / "server")
    report = rehearse("cat .env")
    assert 'copy_ignored = [".env"]' in report
    assert "passed  commit with the hooks\npassed  push" in report
    assert "app.py" in (tmp_path / "up/homes/scout/staged").read_text()
    assert (tmp_path / "up/homes/scout/offered").read_text() == ".gitignore\napp.py\n"
    assert list_files(tmp_path / "shop") | list_files(tmp_path / "server") == before


@pytest.mark.suite("ci")
def test_a_passing_command_is_saved_only_after_a_yes(rehearse, tmp_path, monkeypatch):
    monkeypatch.setattr(terminal, "has_terminal", lambda: True)
    monkeypatch.setattr(terminal, "discard_input", lambda: None)
    saved = []
    for script, answer in (("false", "y"), ("test -e app.py", ""), ("test -e app.py", "y")):
        monkeypatch.setattr(sys, "stdin", io.StringIO(f"{answer}\n"))
        rehearse(script)
        settings = tomllib.loads((tmp_path / "up/corral.toml").read_text())
        saved.append(settings["agents"]["scout"]["projects"]["shop"].get("check"))
    assert saved == [None, None, "sh -ec 'test -e app.py'"]


@pytest.mark.suite("ci")
def test_the_saved_check_is_rehearsed_as_a_check(rehearse, tmp_path, capfd):
    report = rehearse("", f'projects.shop.check = "touch {tmp_path}/server/written"')
    assert "/server/written (exit status 1)" in report
    assert "A check writes only its clone" in report

    write(
        tmp_path / "up/corral.toml", (tmp_path / "up/corral.toml").read_text().rpartition("proj")[0]
    )
    assert sandbox.main([f"--dir={tmp_path}/up", "--project=shop"]) == 64
    assert "shop has no saved check" in capfd.readouterr().err


@pytest.mark.suite("ci")
def test_a_hook_gets_what_the_command_installs(rehearse, tmp_path):
    write_script(tmp_path / "shop/.git/hooks/pre-commit", "test -e installed")
    assert "All passed" in rehearse("touch installed")


@pytest.mark.suite("ci")
def test_a_local_port_is_named_and_stays_closed_until_it_is_allowed(rehearse, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as server:
        port = server.getsockname()[1]
        write(tmp_path / "shop/.env", f"DB_PORT={port}")
        arguments = (CONNECT.format(port=port), 'projects.shop.copy_ignored = [".env"]')
        assert f"--allow-host localhost:{port}" in rehearse(*arguments)
        assert "All passed" in rehearse(*arguments, f'allowed_hosts = ["localhost:{port}"]')


@pytest.mark.suite("ci")
def test_it_repeats_after_a_yes_and_asks_about_each_host_once(rehearse, tmp_path, monkeypatch):
    answers = [False, True, False]  # the last is about saving the command
    monkeypatch.setattr(host_offers, "find_objection", lambda *_: "")
    monkeypatch.setattr(terminal, "has_terminal", lambda: True)
    monkeypatch.setattr(terminal, "discard_input", lambda: None)
    monkeypatch.setattr(terminal, "ask_yes_or_no", lambda _: answers.pop(0))
    script = """git ls-remote https://no.test || test -e ~/second && exit
        touch ~/second; git ls-remote https://yes.test"""
    assert "All passed" in rehearse(script)
    assert 'allowed_hosts = ["yes.test"]' in (tmp_path / "up/corral.toml").read_text()


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    ("change", "advice"),
    [
        ("git config --unset user.email", "config user.email ADDRESS\npassed  commit"),
        ("git remote remove origin", "no remote to push to"),
        ("echo lint-it >.git/hooks/pre-commit; chmod +x .git/hooks/*", "--sandbox-tools"),
        ("echo false >.git/hooks/pre-push; chmod +x .git/hooks/*", "the pre-push hook fails"),
        ("echo false >env.sh", "env.sh failed with exit status 1"),
    ],
)
def test_each_fault_is_named(rehearse, tmp_path, change, advice):
    run_script(f"cd shop; echo export A=b >env.sh; {change}", tmp_path)
    report = rehearse(":", 'projects.shop.environment_script = "env.sh"')
    assert advice in report
    assert report.count("FAILED") == 1


@pytest.mark.suite("ci")
def test_an_address_that_node_cannot_reach_is_named(rehearse):
    report = rehearse("echo connect ENETUNREACH 192.0.2.7:4873 - Local; false")
    assert "--allow-host 192.0.2.7:4873" in report


@pytest.mark.suite("full")
def test_a_large_file_is_downloaded_whatever_its_name(rehearse, tmp_path, monkeypatch):
    conda.add_git_lfs(monkeypatch)
    script = """cd shop; git lfs install --local; git lfs track '*.bin'; echo big >'a [2],é.bin'
        git add .; git commit -qm big; git push -q"""
    run_script(script, tmp_path)
    setting = f'sandbox_readable = ["{shutil.which("git-lfs")}"]'
    assert "passed  Git LFS" in rehearse(":", setting)
    shutil.rmtree(tmp_path / "server/lfs/objects")
    assert "A download failed" in rehearse(":", setting)


@pytest.mark.suite("ci")
def test_codex_needs_a_nested_sandbox(rehearse, tmp_path):
    real = f"{shutil.which('bwrap')} --uid 1000"  # root can never nest them
    for option, verdict in (("", "passed"), ("--disable-userns", "FAILED")):
        write_script(tmp_path / "bin/bwrap", f'exec {real} {option} "$@"')
        assert f"{verdict}  Codex's own sandbox" in rehearse(":", program="codex-acp")


@pytest.mark.suite("ci")
def test_ctrl_c_leaves_no_clone_nor_that_of_a_killed_rehearsal(rehearse, tmp_path):
    rehearse(":")
    script = "mkdir -p a/b; chmod 0 a; echo begun; sleep 99"
    command = [sys.executable, "-m", "corral.main", "sandbox", f"--dir={tmp_path}/up"]
    command += ["--project=shop", "--", "sh", "-c", script]
    for number, left in ((signal.SIGKILL, 1), (signal.SIGINT, 0)):
        with subprocess.Popen(command, cwd=IMPORT_ROOT, stderr=subprocess.PIPE) as process:
            assert b"begun\n" in process.stderr
            process.send_signal(number)
            process.wait()
        assert len(list(tmp_path.glob("up/.try-*"))) == left
        assert bool(list(tmp_path.glob("up/homes/scout.tmp/*"))) == bool(left)
    assert process.returncode == sandbox.INTERRUPTED


@pytest.mark.suite("ci")
def test_an_entry_that_holds_a_servers_port_is_named(rehearse):
    listen = "python3 -c 'import socket; socket.create_server((\"\", 8080))'"
    assert "All passed" in rehearse(listen, 'allowed_hosts = ["db.test:8080"]')
    report = rehearse(listen, 'allowed_hosts = ["localhost:8080", "db.test:5432"]')
    assert "The allowed localhost:8080 holds its port" in report
    assert "db.test" not in report
