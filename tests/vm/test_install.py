"""An ordinary user on Debian installs the wheel, and keeps `corral up` running as a service.

This is no scenario of `scenarios/`, because those also run on NixOS.
"""

import base64
import json
import os
import shlex

import pytest

from tests.contract.local.test_install import build
from tests.vm import container, servers
from tests.vm.image import PREFIX
from tests.vm.payload import File, Group, User
from tests.vm.sample import sample_host
from tests.vm.scenario import NONE_YET, Scenario, prepared

UID = 1000
HOME = "/var/lib/ada"
WAIT_S = 1800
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


def describe_host(wheel):
    host = sample_host()
    host.users["ada"] = User(  # noqa: S604 - a login shell
        uid=UID, group="ada", system=False, home=HOME, create_home=True, shell="/bin/sh",
        description="", extra_groups=[],
    )  # fmt: skip
    host.groups["ada"] = Group(gid=UID, members=[])
    host.dropins["user@.service.d/runtime.conf"] = USER_MANAGER
    text = base64.b64encode(wheel.read_bytes()).decode()
    host.files[f"/srv/{wheel.name}.base64"] = File(text=text, mode="0444")
    return host


class Guest:
    def __init__(self, machine):
        self.machine = machine

    def run_as_root(self, command, status=0):
        found, output = self.machine.debug(f"({command}) 2>&1", WAIT_S)
        assert found == status, f"{command}: {output}"
        return output

    def run(self, command, status=0):
        variables = f"HOME={HOME} PATH={HOME}/venv/bin:/usr/bin XDG_RUNTIME_DIR=/run/user/{UID}"
        variables += f" CORRAL_SYNAPSE_PYTHON=/{servers.SYNAPSE}/bin/python"
        user = f"setpriv --reuid={UID} --regid={UID} --clear-groups env -i {variables}"
        return self.run_as_root(f"cd {HOME}; {user} sh -ec {shlex.quote(command)}", status)

    def boot(self):
        self.machine.start()
        self.machine.wait_for_unit(f"user@{UID}.service", timeout=WAIT_S)
        # Nothing but the boot starts it.
        self.run("systemctl --user is-system-running --wait || true")
        assert "active (running), enabled" in self.run("corral service status")

    def check_answers(self, options=""):
        say = f"corral say {options} --plain 2>/dev/null --agent"
        assert self.run(f"{say} mirror stressed") == "desserts\n"
        assert self.run(f"{say} vault key") == f"{KEY}\n"


def install_wheel(guest, wheel):
    """The dependencies come from the image, because the guest has no network."""
    guest.run(f"base64 -d /srv/{wheel.name}.base64 >{wheel.name}")
    guest.run("python3 -m venv venv")
    guest.run(f"pip install --quiet --no-index --no-deps {wheel.name}")
    guest.run(f"cd venv/lib/*/site-packages; echo /{PREFIX}/lib/*/site-packages >pinned.pth; sync")
    assert guest.run("python -c 'import corral; print(corral.__file__)'").startswith(HOME)


def install_service(guest):
    guest.run(f"printf %s {shlex.quote(CONFIG)} >corral.toml")
    install = "corral service install --config corral.toml"
    assert "KEY: the variable is not set" in guest.run(install, status=64)
    assert "enable-linger" in guest.run(f"KEY=x {install}", status=69)
    guest.run_as_root(f"systemctl start user@{UID}")  # as a login does
    printed = guest.run(f"KEY={shlex.quote(KEY)} {install}")
    assert "Lingering: off" in printed
    guest.run_as_root("systemctl unmask systemd-logind; systemctl start dbus systemd-logind")
    guest.run_as_root("loginctl enable-linger ada")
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
    contained = "CORRAL_VM_ACCEL" not in os.environ  # emulation is ten times slower
    if contained and (why := container.missing()):
        pytest.skip(why)
    wheel = build(".", tmp_path)
    scenario = Scenario("install", NONE_YET, {"machine": describe_host(wheel)}, contained=contained)
    with prepared(scenario, session_seed) as run:
        guest = Guest(run.names()["machine"])
        guest.machine.wait_for_unit("multi-user.target")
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
