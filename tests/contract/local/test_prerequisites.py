"""A service runs its other agents while one lacks a folder, a program or a secret."""

import contextlib
import shutil

import pytest

from corral.local.servers.ports import free_port
from corral.local.servers.wait import until
from tests.contract.local.kit import WAIT_S, Shell
from tests.contract.local.test_alerts import shown
from tests.harness.bridge.homeserver import ready_to_start

CONFIG = """
[bridge]
alert_after_s = 1
[agents.scout]
command = ["sh", "-c", "pwd -P"]
[agents.keyed]
command = ["adapter", "-c", "echo $WORD"]
working_directory = "~"
env_files = ["keys.env"]
[agents.mirror]
command = ["rev"]
working_directory = "~"
[agents.remote]
url = "http://127.0.0.1:{port}"
token_file = "token"
"""


@pytest.fixture
def shell(reachable):
    shell = Shell(reachable)
    shell.env |= {"HOME": str(reachable), "PATH": f"{reachable}/.local/bin:{shell.env['PATH']}"}
    (reachable / ".local/bin").mkdir(parents=True)
    (reachable / ".local/bin/adapter").symlink_to("/bin/sh")
    return shell


@contextlib.contextmanager
def service(shell, *words):
    with (
        (shell.folder / "up.log").open("w") as log,
        shell.start("up", "--service", *words, stdout=log, stderr=log) as process,
    ):
        try:
            until(lambda: "logs in" in shell.printed or process.poll(), WAIT_S, "the service")
            assert process.poll() is None, shell.printed
            yield
        finally:
            process.terminate()


def read_output(shell, *words):
    return "".join(shell.start(*words).communicate())


def test_a_folder_that_is_mounted_late_stops_only_the_agents_that_need_it(shell):
    ready_to_start()
    shop = shell.folder / "shop"
    shop.mkdir()
    (shop / "corral.toml").write_text(CONFIG.format(port=free_port()))
    (shop / "keys.env").write_text("WORD=sesame\n")
    (shop / "token").write_text("dummy")
    here = ("--dir", str(shell.deployment("--bridge")))
    with service(shell, *here, "--config", "shop/corral.toml"):
        away = shop.rename(shell.folder / "away")
        assert "working directory is missing" in read_output(shell, "say", "hello")
    shell.run("up", *here, status=78)

    with service(shell, *here):
        subjects = ("scout: folder", "keyed: variables", "remote: token_file")
        for subject in subjects:
            shown(shell, f"Fault: agent {subject}")
        assert shell.say("--agent", "mirror", "abc") == "cba"
        assert "secret file" in read_output(shell, "say", "--agent", "keyed", "hello")
        shell.kill("runner")
        assert "working directory is missing" in read_output(shell, "say", "hello")
        assert not shop.exists()

        away.rename(shop)
        assert shell.say("hello") == str(shop)
        assert shell.say("--agent", "keyed", "hello") == "sesame"
        for subject in subjects:
            shown(shell, f"Resolved: agent {subject}")


def test_the_doctor_looks_for_a_program_on_the_agents_path(shell):
    with service(shell, "--", "adapter", "-c", "cat"):
        shell.env["PATH"] = shell.env["PATH"].partition(":")[2]
        assert "adapter" not in shell.run("doctor").stdout
        shutil.rmtree(shell.folder / ".local/bin")
        missing = "the program adapter is not on its PATH"
        until(lambda: missing in read_output(shell, "doctor"), WAIT_S, "the finding")
