"""An ordinary user follows the README and the manual in one clone, and never cleans up.

The user starts on release 0.4, adds a sandbox on 0.5, upgrades, changes the service, and rolls
back: to 0.11 with the current data, and to 0.4 with its backup.
The agents have accounts on a Synapse that is a system unit of the guest.
"""

import json
import re
import shlex
import subprocess
from datetime import timedelta
from urllib.parse import quote
from uuid import uuid4

import pytest

from corral.local.servers import wait
from corral.local.servers.matrix_client import shown
from tests.contract.compat.releases import NEWEST, extract_release
from tests.contract.local.test_install import PIP, build
from tests.vm import servers, timed_retry, unpushed_work
from tests.vm.image import ROOT
from tests.vm.test_install import KEY, UID, Guest, describe_host, install_wheel, start_guest

WAIT_S = 180
URL = "http://127.0.0.1:8008"
PASSWORD = "correct-horse"
# The agent is a shell, so it runs what it is asked to. The phone is curl, which cannot decrypt.
INSTALL = (
    "corral service install --account @bot:corral.test --allow @me:corral.test "
    f"--homeserver {URL} --password-file ~/password --env KEY "
    "--bridge-setting encryption=false --bridge-setting alert_after_s=2 "
    "--bridge-setting schedule_interval_min_s=1 -- sh"
)
MIRROR = """
[agents.mirror]
comand = ["rev"]
working_directory = "~/mounted"
account = "@mirror:corral.test"
account_password_file = "~/password"
"""
CODER = """
[agents.coder]
kind = "acp"
command = ["python3", "-IS", "/srv/stub_agent.py"]
working_directory = "~/coder"
projects.shop.path = "~/shop"
account = "@coder:corral.test"
account_password_file = "~/password"
"""
PROBE = "sh test -r /var/lib/ada/password && echo readable || echo hidden"
HOMESERVER_CONFIG = """\
from pathlib import Path
from corral.local.servers.synapse import Options, Synapse
settings = {"modules": [], "enable_registration": True}
Synapse(Path.home() / "synapse", Options(port=8008, settings=settings)).write()
"""
HOMESERVER_UNIT = f"""\
[Service]
Type=notify
User=bob
ExecStart=/{servers.SYNAPSE}/bin/synapse_homeserver -c /var/lib/bob/synapse/homeserver.json
TimeoutStartSec=0
"""


class Phone:
    """A newly registered Matrix user, who accepts every invitation."""

    def __init__(self, guest, name):
        self.guest = guest
        self.token = ""
        self.chats = {}
        account = {"username": name, "password": PASSWORD, "auth": {"type": "m.login.dummy"}}
        self.token = self.call("POST", "/register", account)["access_token"]

    def call(self, method, path, body=None):
        argv = ["curl", "-sS", "--fail-with-body", "-X", method, f"{URL}/_matrix/client/v3{path}"]
        if self.token:
            argv += ["-H", f"Authorization: Bearer {self.token}"]
        if body is not None:
            argv += ["-d", json.dumps(body)]
        return json.loads(self.guest.run_as_root(shlex.join(argv)))

    def accept_invitations(self):
        uncached = quote(json.dumps({"presence": {"types": [uuid4().hex]}}))
        for room in self.call("GET", f"/sync?filter={uncached}").get("rooms", {}).get("invite", ()):
            self.call("POST", f"/join/{quote(room)}", {})
            for member in self.call("GET", f"/rooms/{quote(room)}/joined_members")["joined"]:
                self.chats.setdefault(member, quote(room))
        return self.chats

    def read(self):
        """Return the texts that the agents have posted, by event id."""
        texts = {}
        for room in self.call("GET", "/joined_rooms")["joined_rooms"]:
            page = self.call("GET", f"/rooms/{quote(room)}/messages?dir=b&limit=500")["chunk"]
            posted = [event for event in page if event["sender"] != "@me:corral.test"]
            texts |= {event["event_id"]: shown(event) for event in posted}
        return texts

    def expect(self, pattern, known=()):
        def is_posted():
            self.accept_invitations()
            new = [text for event, text in self.read().items() if event not in known]
            return any(re.search(pattern, text) for text in new)

        try:
            wait.until(is_posted, WAIT_S, pattern)
        except wait.WaitTimeoutError as error:
            error.add_note("\n".join(self.read().values()))
            raise

    def send(self, agent, text):
        account = f"@{agent}:corral.test"
        room = wait.until(lambda: self.accept_invitations().get(account), WAIT_S, "an invitation")
        content = {"msgtype": "m.text", "body": text}
        self.call("PUT", f"/rooms/{room}/send/m.room.message/{uuid4()}", content)

    def ask(self, agent, text, pattern):
        known = self.read()
        self.send(agent, text)
        self.expect(pattern, known)

    def check_key(self):
        word = uuid4().hex
        self.ask("bot", f'test "$KEY" = {shlex.quote(KEY)} && echo {word}', f"^{word}")


def build_release(name, folder):
    folder.mkdir()
    extract_release(name, folder)
    options = ["--no-deps", "--no-build-isolation", "--wheel-dir", folder]
    subprocess.run([*PIP, "wheel", *options, folder], check=True)
    return next(folder.glob("corral-*.whl"))


def start_homeserver(bob):
    bob.run(f"python -c {shlex.quote(HOMESERVER_CONFIG)}")
    unit = "/usr/lib/systemd/system/homeserver.service"
    bob.run_as_root(f"printf %s {shlex.quote(HOMESERVER_UNIT)} >{unit}")
    bob.run_as_root("systemctl start homeserver")
    for name in ("bot", "mirror", "coder"):
        Phone(bob, name).call("POST", "/logout", {})


def prepare_machine(guest, wheel):
    """Return the phone of the guest's user."""
    bob = Guest(guest.machine, "bob")
    install_wheel(bob, wheel)
    start_homeserver(bob)
    phone = Phone(guest, "me")
    guest.run_as_root(f"systemctl start user@{UID}")
    guest.enable_lingering()
    guest.run(f"mkdir clone; umask 077; echo {PASSWORD} >password")
    guest.folder += "/clone"
    return phone


def run_trial(guest):
    printed = guest.run(
        "rm -f trial.log; corral up --bridge -- rev >trial.log 2>&1 & "
        "until grep -qs Ctrl-C trial.log; do kill -0 $! || { cat trial.log; exit 1; }; sleep 1; "
        "done; corral say stressed; kill $!; wait $!"
    )
    assert ": desserts" in printed


def install_service(guest, phone):
    """Return the service's directory."""
    printed = guest.run(f"KEY={shlex.quote(KEY)} {INSTALL}")
    phone.check_key()
    return re.search("Deployment: (.*)", printed)[1]


def create_project(guest):
    source = shlex.quote((ROOT / unpushed_work.AGENT).read_text())
    guest.run_as_root(f"umask 022; printf %s {source} >/srv/stub_agent.py")
    guest.run(f"cd; mkdir coder; {unpushed_work.CREATE_PROJECT}")


def leave_work(guest, phone, directory):
    create_project(guest)
    guest.run(f"printf %s {shlex.quote(CODER)} >>{directory}/corral.toml")
    guest.run(f"corral service install --dir {directory}")
    phone.ask("coder", unpushed_work.LEAVE, "left")
    phone.ask("coder", "!schedule every 10s sh expr 4700 + 11", "4711")


def query_ledger(guest, directory, sql):
    psql = "/usr/lib/postgresql/*/bin/psql"
    return guest.run(f'{psql} "$(cat {directory}/database)" -Atc {shlex.quote(sql)}')


def leave_requests(guest, phone, directory):
    """Leave a timed retry, a running request, and one that is queued behind it."""
    phone.ask("coder", timed_retry.REQUEST, "!retry")
    phone.ask("coder", timed_retry.COMMAND, "will run again")
    phone.send("coder", "sh echo running >>~/runs; sleep 600")
    wait.until(lambda: guest.run(f"find {directory}/homes -name runs"), WAIT_S, "the turn")
    phone.send("coder", "sh echo queued >>~/runs; expr 4900000 + 16")
    queued = "SELECT 1 FROM bridge_delegations WHERE state = 'pending' AND prompt LIKE '%+ 16%'"
    wait.until(lambda: query_ledger(guest, directory, queued), WAIT_S, "the queued request")


def find_work(guest, phone, directory):
    phone.expect("4711", phone.read())
    phone.expect("^4900016")
    assert query_ledger(guest, directory, timed_retry.MAKE_DUE) == "UPDATE 1\n"
    phone.expect(timed_retry.REPLY)
    phone.send("coder", "!unschedule all")
    phone.ask("coder", unpushed_work.SHOW, unpushed_work.SHOWN)
    assert unpushed_work.LISTED in guest.run("corral clones")
    phone.ask("coder", PROBE, "hidden")
    phone.expect("[Ii]nterrupted")
    phone.ask("coder", "sh sort ~/runs | xargs", "^queued running$")


def turn_on_sandbox(guest, phone, wheel, directory):
    """Upgrade to the first release that has one."""
    phone.ask("coder", PROBE, "readable")
    guest.run(f"corral backup --dir {directory} ~/backup-0.4; systemctl --user stop corral")
    install_wheel(guest, wheel)
    guest.run(f"sed -i '/^.agents.coder.$/a sandbox = true' {directory}/corral.toml")
    guest.run("corral service install")
    phone.ask("coder", PROBE, "hidden")
    phone.ask("coder", unpushed_work.SHOW, unpushed_work.SHOWN)


def upgrade(guest, phone, wheel, directory):
    guest.run("systemctl --user stop corral")
    phone.send("bot", "echo meanwhile")
    install_wheel(guest, wheel)
    (line,) = guest.run("corral doctor 2>/dev/null", status=1).splitlines()
    assert line.endswith("start it with: corral service restart")
    assert f"Deployment: {directory}\n" in guest.run("corral service install")
    assert guest.run("corral doctor").endswith(" 0 failed\n")
    phone.expect("^meanwhile")
    phone.check_key()


def read_invocation(guest):
    return guest.run("systemctl --user show --value -p InvocationID corral")


def add_second_agent(guest, phone, directory):
    before = read_invocation(guest)
    guest.run(f"mkdir ~/mounted; printf %s {shlex.quote(MIRROR)} >>{directory}/corral.toml")
    for command in ("up --check", "service restart"):
        assert "agents.mirror.comand" in guest.run(f"corral {command}", status=78)
    assert read_invocation(guest) == before
    guest.run(f"sed -i s/comand/command/ {directory}/corral.toml")
    guest.run("corral up --check; corral service restart")
    phone.ask("mirror", "stressed", "^desserts")


def boot_without_folder(guest, phone):
    guest.run("mv ~/mounted ~/unmounted")
    assert "mounted" in guest.run("corral up --check", status=78)
    guest.machine.shutdown()
    guest.boot()
    guest.run_as_root("systemctl start homeserver")  # late, like a network
    phone.check_key()
    phone.ask("mirror", "lost", "working directory is missing")
    phone.expect("Fault: agent mirror: folder")
    guest.run("test ! -e ~/mounted; mv ~/unmounted ~/mounted")
    phone.ask("mirror", "drawer", "^reward")
    phone.expect("Resolved: agent mirror: folder")


def restart_from_chat(guest, phone, directory, action):
    before = read_invocation(guest)
    variables = guest.run(f"sort {directory}/service.env")
    # The turn outlasts the command, as a model's does.
    phone.ask("bot", f"corral service {action} && sleep 600", "interrupted")

    def is_back():
        is_new = read_invocation(guest) != before
        return is_new and guest.run("systemctl --user is-active corral || true") == "active\n"

    wait.until(is_back, WAIT_S, "the service to come back")
    assert guest.run(f"sort {directory}/service.env") == variables
    phone.check_key()


def hold_turn(guest, phone):
    """Return the reply, which comes once ~/held is deleted."""
    word = uuid4().hex
    phone.send("bot", f"touch ~/held; while [ -e ~/held ]; do sleep 0.2; done; echo {word}")
    guest.machine.wait_for_file(f"{guest.home}/held")
    return word


def restart_in_mid_turn(guest, phone):
    before, reply = read_invocation(guest), hold_turn(guest, phone)
    guest.run(
        "rm -f restart.log; corral service restart >restart.log 2>&1 & "
        "until grep -qs 'waiting up to' restart.log; do kill -0 $! || exit 1; sleep 1; done; "
        "sleep 3; rm ~/held; wait $!"
    )
    assert read_invocation(guest) != before
    phone.expect(f"^{reply}")


def restart_now(guest, phone):
    known = phone.read()
    hold_turn(guest, phone)
    assert "waiting" not in guest.run("corral service restart --now 2>&1; rm ~/held")
    phone.expect("[Ii]nterrupted", known)


def restore_as_another_user(guest, bob):
    guest.run("corral backup ~/for-bob; chmod 700 ~")
    guest.run_as_root(f"mv {guest.home}/for-bob {bob.home}; chown -R bob {bob.home}/for-bob")
    printed = bob.run("corral restore --dir restored for-bob")
    assert f"agents.scout.working_directory: {guest.folder}: Permission denied" in printed
    assert f"agents.mirror.working_directory: {bob.home}/mounted: No such file" in printed
    refusal = bob.run("corral service install --dir restored", status=78)
    assert "agents.scout: working_directory" in refusal
    assert "Errno" not in refusal


def roll_back_without_restore(guest, phone, wheel, directory):
    install_wheel(guest, wheel)
    guest.run(f"KEY={shlex.quote(KEY)} corral service install --dir {directory}")
    phone.ask("mirror", "live", "^evil")
    phone.ask("coder", PROBE, "hidden")
    phone.ask("coder", unpushed_work.SHOW, unpushed_work.SHOWN)
    guest.run("systemctl --user stop corral")


def roll_back(guest, phone, wheel, directory):
    guest.run(f"corral restore --dir {directory} --replace ~/backup-0.4")
    install_wheel(guest, wheel)
    guest.run(f"corral service install --dir {directory}")
    phone.check_key()
    phone.send("coder", "!unschedule all")
    phone.ask("coder", unpushed_work.SHOW, unpushed_work.SHOWN)


def uninstall_from_chat(guest, phone):
    phone.send("bot", "corral service uninstall")
    guest.machine.wait_until_fails(
        f"pgrep -u {UID} 'python|postgres|redis'", timedelta(seconds=WAIT_S)
    )
    assert guest.run("find ~/.config -name corral.service") == ""


@pytest.mark.timeout(3600)
def test_the_service_survives_a_trial_an_upgrade_faults_and_a_roll_back(tmp_path, session_seed):
    old = build_release("0.4", tmp_path / "old")
    sandboxed = build_release("0.5", tmp_path / "sandboxed")
    previous = build_release(NEWEST, tmp_path / "previous")
    new = build(".", tmp_path)
    with start_guest(describe_host([old, sandboxed, previous, new]), session_seed) as guest:
        phone = prepare_machine(guest, new)
        install_wheel(guest, old)
        run_trial(guest)
        directory = install_service(guest, phone)
        leave_work(guest, phone, directory)
        turn_on_sandbox(guest, phone, sandboxed, directory)
        leave_requests(guest, phone, directory)
        upgrade(guest, phone, new, directory)
        find_work(guest, phone, directory)

        run_trial(guest)
        assert install_service(guest, phone) == directory
        add_second_agent(guest, phone, directory)
        boot_without_folder(guest, phone)
        restart_in_mid_turn(guest, phone)
        restart_now(guest, phone)
        for action in ("restart", "install"):
            restart_from_chat(guest, phone, directory, action)
        restore_as_another_user(guest, Guest(guest.machine, "bob"))
        uninstall_from_chat(guest, phone)
        roll_back_without_restore(guest, phone, previous, directory)
        install_wheel(guest, new)
        roll_back(guest, phone, old, directory)
