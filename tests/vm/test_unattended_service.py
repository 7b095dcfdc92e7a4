"""Under systemd, an unattended task continues after a restart, kill or reboot, but not a stop."""

import re

import pytest

from corral.local.servers import wait
from tests.contract.local.test_install import build
from tests.vm.test_install import describe_host, install_wheel, start_guest
from tests.vm.test_service_life import URL, WAIT_S, create_project, prepare_machine

INSTALL = (
    "ANTHROPIC_API_KEY=the-real-key corral service install --unattended --sandbox-tools "
    "--project shop=~/shop --account @bot:corral.test --allow @me:corral.test "
    f"--homeserver {URL} --password-file ~/password --bridge-setting encryption=false "
    "--env ANTHROPIC_API_KEY --mode default "
    "--acp -- python3 -IS /srv/stub_agent.py @agentclientprotocol/claude-agent-acp 0.117.1"
)


def interrupt_task(guest, phone, directory, name, command="true"):
    """The first attempt hangs after a finished call."""
    hang = f"test -e {name} && echo {name}-continued || (touch {name}; sleep 600)"
    phone.send("bot", f"tool edit a\nsync\nsh {hang}")
    for file in (name, "*.settled.txt"):
        find = f"find {directory}/agents {directory}/clones -name '{file}' || true"
        wait.until(lambda find=find: guest.run(find), WAIT_S, file)
    guest.run(command)


@pytest.mark.timeout(1800)
def test_only_a_stop_ends_an_unattended_task(tmp_path, session_seed):
    wheel = build(".", tmp_path)
    with start_guest(describe_host([wheel]), session_seed) as guest:
        phone = prepare_machine(guest, wheel)
        install_wheel(guest, wheel)
        create_project(guest)
        printed = guest.run(f"{INSTALL} 2>&1")
        assert "estimated cost of 25 USD" in printed
        directory = re.search("Deployment: (.*)", printed)[1]
        phone.ask("bot", "sh echo $ANTHROPIC_API_KEY $PWD", "corral-dummy-key.*/clones/")

        additions = "--env GH_TOKEN --allow @kim:corral.test --allow-host docs.example.org"
        guest.run(f"cd; GH_TOKEN=12345 corral service install --add {additions}")
        phone.ask("bot", "sh echo $ANTHROPIC_API_KEY ${#GH_TOKEN}", "corral-dummy-key.* 5")

        interrupt_task(guest, phone, directory, "first", "corral service restart --now")
        phone.expect("first-continued")
        interrupt_task(guest, phone, directory, "second", "systemctl --user kill -s KILL corral")
        phone.expect("second-continued")
        assert not re.search("Fault|!retry", str(phone.read()))

        interrupt_task(guest, phone, directory, "third", "systemctl --user stop corral")
        guest.run("corral service restart")
        phone.expect("!retry")
        phone.ask("bot", "!status", "No open requests")
        assert "third-continued" not in str(phone.read())

        interrupt_task(guest, phone, directory, "fourth")
        guest.machine.shutdown()
        guest.boot()
        guest.run_as_root("systemctl start homeserver")
        phone.expect("fourth-continued")
