"""An ordinary user on Debian installs the wheel, and keeps `corral up` running as a service.

This is no scenario of `scenarios/`, because those also run on NixOS.
"""

import base64
import json
import os
import shlex
from contextlib import contextmanager
from datetime import timedelta

import pytest

from tests.contract.local.test_install import build
from tests.vm import container, servers
from tests.vm.image import PREFIX
from tests.vm.payload import File, Group, User
from tests.vm.sample import sample_host
from tests.vm.scenario import NONE_YET, Scenario, prepared

UID = 1000
USERS = {"ada": UID, "bob": UID + 1}
WAIT = timedelta(minutes=30)
KEY = 's3cret "$key" \\ 100%'
CONFIG = """\
[bridge]

[agents.mirror]
command = ["python3", "-Sc", "print(input()[::-1])"]

[agents.vault]
command = ["printenv", "KEY"]
env = ["KEY"]
"""
# The image has no pam_systemd, which would set this.
USER_MANAGER = "[Service]\nPAMName=\nEnvironment=XDG_RUNTIME_DIR=/run/user/%i\nTimeoutStartSec=0\n"


def describe_host(wheels):
    host = sample_host()
    for name, uid in USERS.items():
        host.users[name] = User(  # noqa: S604 - a login shell
            uid=uid, group=name, system=False, home=f"/var/lib/{name}", create_home=True,
            shell="/bin/sh", description="", extra_groups=[],
        )  # fmt: skip
        host.groups[name] = Group(gid=uid, members=[])
    host.dropins["user@.service.d/runtime.conf"] = USER_MANAGER
    for wheel in wheels:
        text = base64.b64encode(wheel.read_bytes()).decode()
        host.files[locate_in_guest(wheel)] = File(text=text, mode="0444")
    return host


def locate_in_guest(wheel):
    return f"/srv/{wheel.parent.name}.base64"


@contextmanager
def start_guest(host, seed):
    contained = "CORRAL_VM_ACCEL" not in os.environ  # emulation is ten times slower
    if contained and (why := container.missing()):
        pytest.skip(why)
    scenario = Scenario("install", NONE_YET, {"machine": host}, contained=contained)
    with prepared(scenario, seed) as run:
        guest = Guest(run.names()["machine"])
        guest.machine.wait_for_unit("multi-user.target")
        try:
            yield guest
        except Exception as error:
            if guest.machine.booted:
                error.add_note(guest.run_as_root("journalctl --no-pager -n 60"))
                error.add_note(guest.run("corral logs || true"))
            raise


class Guest:
    """A user's shell in the machine."""

    def __init__(self, machine, user="ada"):
        self.machine = machine
        self.uid = USERS[user]
        self.home = f"/var/lib/{user}"
        self.folder = self.home

    def run_as_root(self, command, status=0):
        found, output = self.machine.debug(f"({command}) 2>&1", WAIT)
        assert found == status, f"{command}: {output}"
        return output

    def run(self, command, status=0):
        variables = f"HOME={self.home} PATH={self.home}/venv/bin:/usr/bin"
        variables += f" XDG_RUNTIME_DIR=/run/user/{self.uid}"
        variables += f" CORRAL_SYNAPSE_PYTHON=/{servers.SYNAPSE}/bin/python"
        user = f"setpriv --reuid={self.uid} --regid={self.uid} --clear-groups env -i {variables}"
        return self.run_as_root(f"cd {self.folder}; {user} sh -ec {shlex.quote(command)}", status)

    def enable_lingering(self):
        self.run_as_root("systemctl unmask systemd-logind; systemctl start dbus systemd-logind")
        self.run_as_root("loginctl enable-linger ada")

    def boot(self):
        self.machine.start()
        self.machine.wait_for_unit(f"user@{UID}.service", timeout=WAIT)
        # Nothing but the boot starts it.
        self.run("systemctl --user is-system-running --wait || true")
        assert "active (running), enabled" in self.run("corral service status")

    def check_answers(self, options=""):
        say = f"corral say {options} --plain 2>/dev/null --agent"
        assert self.run(f"{say} mirror stressed") == "desserts\n"
        assert self.run(f"{say} vault key") == f"{KEY}\n"


def install_wheel(guest, wheel):
    """The dependencies come from the image, because the guest has no network."""
    guest.run(f"base64 -d {locate_in_guest(wheel)} >{wheel.name}")
    guest.run("test -d ~/venv || python3 -m venv ~/venv")
    guest.run(f"pip install --quiet --no-index --no-deps --force-reinstall {wheel.name}")
    guest.run(f"cd ~/venv/lib/*/site-packages; echo /{PREFIX}/lib/*/site-packages >pinned.pth")
    guest.run("sync")
    assert guest.run("python -c 'import corral; print(corral.__file__)'").startswith(guest.home)


def install_service(guest):
    guest.run(f"printf %s {shlex.quote(CONFIG)} >corral.toml")
    install = "corral service install --config corral.toml"
    assert "KEY: the variable is not set" in guest.run(install, status=64)
    assert "enable-linger" in guest.run(f"KEY=x {install}", status=69)
    guest.run_as_root(f"systemctl start user@{UID}")  # as a login does
    printed = guest.run(f"KEY={shlex.quote(KEY)} {install}")
    assert "Lingering: off" in printed
    guest.enable_lingering()
    assert "Lingering: on" in guest.run("corral service status")
    return printed


def check_secrets(guest, directory, printed):
    facts = json.loads(guest.run(f"cat {directory}/facts.json"))
    assert facts["password"] in printed
    journal = guest.run_as_root("journalctl --no-pager")
    assert "up: ready" in journal
    for secret in (facts["password"], "s3cret", "token="):
        assert secret not in journal + guest.run("cat .config/systemd/user/corral.service")
    assert guest.run(f"stat -c %a {directory}/service.env") == "600\n"
    url = f"http://127.0.0.1:{facts['synapse_port']}/_matrix/client/v3/register"
    assert "Registration has been disabled" in guest.run(f"curl -s -d {{}} {url}")


@pytest.mark.timeout(3600)
def test_a_user_installs_reboots_loses_power_restores_and_uninstalls(tmp_path, session_seed):
    wheel = build(".", tmp_path)
    with start_guest(describe_host([wheel]), session_seed) as guest:
        install_wheel(guest, wheel)
        printed = install_service(guest)
        directory = guest.run("corral up --bridge --print-dir").strip()
        check_secrets(guest, directory, printed)

        guest.machine.shutdown()
        guest.boot()
        guest.check_answers()

        guest.machine.crash()
        guest.boot()
        guest.check_answers()

        assert "~/.claude" in guest.run(f"corral backup --dir {directory} backup")
        guest.run("corral service uninstall; rm corral.toml; mkdir 'new 100%'")
        guest.run(f"rm -r {directory}; corral restore --dir 'new 100%' backup")
        guest.run("corral service install --dir 'new 100%'")
        guest.check_answers("--dir 'new 100%'")
        listed = json.loads(guest.run("corral messages --json"))
        assert len(listed["messages"]) == 6

        guest.run("corral service uninstall")
        assert guest.run("find . -name corral.service; find new* -name service.env") == ""
        assert "not installed" in guest.run("corral service status", status=1)
        guest.run_as_root(f"pgrep -u {UID} 'python|postgres|redis'", status=1)
