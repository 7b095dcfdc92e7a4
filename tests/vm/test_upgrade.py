"""A host runs the modules and the code of a release, and switches to the current ones.

From the newest release, it also switches back.

This is no scenario of `scenarios/`, because it needs the repository's history.
"""

import json
import os
import shlex
import shutil
import tomllib
import uuid
from datetime import timedelta
from pathlib import Path

import pytest

from corral import __version__
from corral.local.servers import wait
from tests import suites
from tests.contract.compat.releases import NEWEST, extract_release, list_since
from tests.nix.render.places import OURS
from tests.vm import container, timed_retry, unpushed_work
from tests.vm.build import PYTHON, PYTHON_HOME
from tests.vm.image import HERE, PREFIX, ROOT
from tests.vm.payload import SYSTEM_PROFILE, WRAPPER, File
from tests.vm.scenario import NONE_YET, Scenario, prepared, render

HOSTS = {
    "0.3": HERE / "upgraded.nix",
    "0.4": HERE / "upgraded-projects.nix",
    "0.5": HERE / "upgraded-projects.nix",
    "0.6": HERE / "upgraded-projects.nix",
    "0.7": HERE / "upgraded-continuing.nix",
    "0.8": HERE / "upgraded-continuing.nix",
    "0.9": HERE / "upgraded-continuing.nix",
    "0.10": HERE / "upgraded-continuing.nix",
    "0.11": HERE / "upgraded-continuing.nix",
}
# What the host becomes, if it gets a setting that the release lacks.
UPGRADED_HOSTS = HOSTS | {"0.6": HERE / "upgraded-continuing.nix"}
OLD = "nix/store/00000000000000000000000000000000-corral-release"
PYTHON_STUB = "tests/nix/shim/pkgs/python.nix"
CERTIFICATE = "/var/lib/tls/certificate.pem"
SERVICES = ("a2a-bridge", "a2a-gateway", "cowboy-scout", "cowboy-runner-scout")
WAIT_S = 300
SMITH_IS_IDLE = (
    "SELECT count(*) = count(terminal_at) FROM bridge_delegations WHERE ghost ~ $$^@smith:$$"
)
READ_SETTINGS = "cat /etc/a2a-bridge/settings.json"


def render_release(release, folder, file=None):
    """The host by the release's modules. The stubs of NixOS and its servers are today's."""
    extract_release(release, folder, "modules", "python", "services")
    for part in ("tests/nix", "tests/vm", Path(unpushed_work.AGENT).parent):
        shutil.copytree(ROOT / part, folder / part, ignore=shutil.ignore_patterns("__pycache__"))
    (folder / "tests/__init__.py").touch()
    # Releases up to 0.11 need the libraries of NixOS 26.05.
    extract_release("0.11", folder, PYTHON_STUB)
    # The stub hashes no sources, so the latest release would get the store path of today's code.
    stub = folder / PYTHON_STUB
    stub.write_text(stub.read_text().replace("needs = map", 'needs = [ "release" ] ++ map'))
    host = render(folder / (file or HOSTS[release]).relative_to(ROOT), root=folder)
    install_release(host, folder / "python")
    return host


def install_release(host, source):
    """Point the host's programs to an environment with the release, and the image's libraries."""
    packages = f"lib/python{PYTHON}/site-packages"
    texts = {
        "pyvenv.cfg": f"home = /{PYTHON_HOME}/bin\n",
        f"{packages}/pinned.pth": f"/{PREFIX}/{packages}\n",
    }
    for file in (source / "corral").rglob("*"):
        if file.is_file() and "__pycache__" not in file.parts:
            texts[f"{packages}/{file.relative_to(source)}"] = file.read_text()
    host.files |= {f"/{OLD}/{path}": File(text=text, mode="0444") for path, text in texts.items()}
    scripts = tomllib.loads((source / "pyproject.toml").read_text())["project"]["scripts"]
    for name, entry in scripts.items():
        module, _, function = entry.partition(":")
        text = WRAPPER.format(prefix=OLD, module=module, function=function)
        host.files[f"/{OLD}/bin/{name}"] = File(text=text, mode="0555")
    moved = {OURS[name]: f"/{OLD}/bin/{name}" for name in scripts}
    host.links = {path: moved.get(target, target) for path, target in host.links.items()}
    host.links[f"/{OLD}/bin/python"] = "/usr/bin/python3"


class Guest:
    def __init__(self, machine, person="alice"):
        self.machine = machine
        self.person = person
        self.phone = "phone" if person == "alice" else f"phone-{person}"

    def run(self, command):
        status, output = self.machine.debug(f"({command}) 2>&1", timedelta(seconds=WAIT_S))
        assert status == 0, f"{command}: {output}\n{self.machine.debug('journalctl -n 150')[1]}"
        return output

    def start_phone(self, domain="localhost"):
        socket = f"/run/{self.phone}.socket"
        client = f"corral-vm phone @{self.person}:{domain} {self.person}-password {socket}"
        self.run(f"systemd-run --unit={self.phone} --setenv=SSL_CERT_FILE={CERTIFICATE} {client}")
        self.machine.wait_for_file(socket)

    def start_working(self, release, *, has_projects):
        self.machine.wait_for_unit("corral-users.service")
        if has_projects:
            self.run(f"cd /srv; {unpushed_work.CREATE_PROJECT}")
        self.check_release(f"{release}.0", OLD)
        self.start_phone()
        self.use_phone("scout before")
        if has_projects:
            assert "left" in self.ask_smith(unpushed_work.LEAVE)

    def use_phone(self, line):
        output = self.run(f"echo {shlex.quote(line)} | nc -U /run/{self.phone}.socket")
        assert output, self.run("journalctl -n 150")
        return json.loads(output)

    def count_posts(self, *words):
        """Send a probe, wait for its reply, and count the agent's posts with each word."""
        posts = self.use_phone(f"scout probe-{uuid.uuid4().hex}")
        assert "m.room.encrypted" not in posts
        return [sum(word in post for post in posts) for word in words]

    def ask_smith(self, text):
        """Return all of the agent's posts, once it has also echoed a probe."""
        self.use_phone(f"--no-wait smith {text}")
        return self.read_smith()

    def read_smith(self):
        return "\n".join(self.use_phone(f"smith {uuid.uuid4().int}"))

    def leave_requests(self, other_jobs=0):
        """One request waits in Redis, and everything else in the bridge's ledger."""
        self.run("systemctl stop cowboy-scout")
        for text in ("waiting", "queued", "!schedule every 5s tick"):
            self.use_phone(f"--no-wait scout {text}")
        self.deliver("old-build")
        self.wait_for_open_jobs(other_jobs + 4)

    def leave_retry(self):
        """Send no probe after the failure, because `!retry` means the latest request."""
        self.use_phone(f"--no-wait smith {timed_retry.REQUEST}")
        failed = "SELECT 1 FROM bridge_delegations WHERE retryable AND terminal_at IS NOT NULL"
        wait.until(lambda: self.query(failed), WAIT_S, "the failure")
        self.use_phone(f"--no-wait smith {timed_retry.COMMAND}")
        timed = "SELECT 1 FROM bridge_schedules WHERE retry_job IS NOT NULL"
        wait.until(lambda: self.query(timed), WAIT_S, "the timed retry")

    def finish_retry(self):
        assert self.query(timed_retry.MAKE_DUE) == "UPDATE 1\n"
        wait.until(lambda: timed_retry.REPLY in self.read_smith(), WAIT_S, "the retry")

    def leave_question(self):
        """A command waits behind it."""
        self.use_phone("--no-wait smith run deploy")
        asking = "SELECT 1 FROM bridge_delegations WHERE asks_approval AND terminal_at IS NULL"
        wait.until(lambda: self.query(asking), WAIT_S, "the question")
        self.use_phone("--no-wait smith !mode plan")
        self.wait_for_open_jobs(2)

    def finish_question(self):
        """With `auto_continue`, the command does not run behind an interrupted request."""
        wait.until(lambda: self.query(SMITH_IS_IDLE) == "t\n", WAIT_S, "the queued command")
        posts = self.read_smith()
        assert posts.count("It was not approved") == 1
        assert posts.count("- `!mode plan`") == 1
        assert "The mode is now" not in posts

    def leave_continuation(self):
        """Send no probe, because a later request cancels it."""
        reset = self.run("date -u -d '2 hours' +%I:%M%p").strip()
        self.use_phone(f"--no-wait smith error You hit your session limit, resets {reset} (UTC)")
        stored = "SELECT 1 FROM bridge_delegations WHERE retry_at IS NOT NULL"
        wait.until(lambda: self.query(stored), WAIT_S, "the continuation")

    def finish_continuation(self):
        self.wait_for_open_jobs(1)
        self.use_phone("--no-wait smith !stop")
        self.wait_for_open_jobs(0)
        wait.until(lambda: "Canceled by" in self.read_smith(), WAIT_S, "the notice")
        assert self.read_smith().count("I will continue at") == 1

    def deliver(self, text):
        headers = f"-H 'Authorization: Bearer the-token-of-the-builds' -H 'Idempotency-Key: {text}'"
        url = "https://localhost/hooks/ci"
        return self.run(f"curl -fsS --cacert {CERTIFICATE} {headers} -d {text} {url}")

    def query(self, sql):
        psql = "runuser -u postgres -- /usr/local/lib/postgresql/bin/psql"
        return self.run(f"cd /; {psql} -Atc {shlex.quote(sql)} a2a-bridge")

    def wait_for_open_jobs(self, count):
        query = "SELECT count(*) FROM bridge_delegations WHERE terminal_at IS NULL"
        wait.until(lambda: int(self.query(query)) == count, WAIT_S, f"{count} open jobs")

    def switch(self, system):
        self.run(f"/{SYSTEM_PROFILE}/{system}/bin/switch-to-configuration test")

    def upgrade(self, *, keeps_settings):
        settings = self.run(READ_SETTINGS)
        self.switch("specialisation/current")
        self.check_release(__version__, PREFIX)
        assert self.run(READ_SETTINGS) == settings or not keeps_settings
        assert "reply: SAID" in self.run("corral say --agent scout said")

    def roll_back(self):
        self.switch(".")
        self.check_release(f"{NEWEST}.0", OLD)

    def check_release(self, version, prefix):
        """Every service runs that release, and its `corral doctor` finds no fault."""
        doctor = f"SSL_CERT_FILE={CERTIFICATE} corral doctor --timeout 200"
        self.machine.wait_until_succeeds(doctor, timeout=timedelta(minutes=2))
        assert self.run("corral --version").split()[-1] == version
        for unit in SERVICES:
            pid = self.machine.get_unit_property(f"{unit}.service", "MainPID")
            assert self.run(f"cat /proc/{pid}/cmdline").startswith(f"/{prefix}/bin/python"), unit


@pytest.mark.timeout(3600)
@pytest.mark.parametrize("release", [*suites.mark_variants(list(HOSTS)[:-1]), NEWEST])
def test_a_request_a_schedule_and_a_webhook_finish_after_the_switch(
    release, tmp_path, session_seed
):
    contained = "CORRAL_VM_ACCEL" not in os.environ  # emulation is ten times slower
    if contained and (why := container.missing()):
        pytest.skip(why)
    has_projects = release in list_since("0.4")
    has_retries = release in list_since("0.5")
    has_open_work = release in list_since("0.6")
    host = render_release(release, tmp_path)
    host.specialisations["current"] = render(UPGRADED_HOSTS[release])
    scenario = Scenario("upgrade", NONE_YET, {"machine": host}, contained=contained)
    with prepared(scenario, session_seed) as run:
        guest = Guest(run.names()["machine"])
        guest.start_working(release, has_projects=has_projects)
        if has_retries:
            guest.leave_retry()
        guest.run("corral backup /var/before-upgrade")
        if has_open_work:
            guest.leave_question()
        guest.leave_requests(other_jobs=2 if has_open_work else 0)

        guest.upgrade(keeps_settings=release in list_since("0.6"))
        if has_open_work:
            guest.finish_question()
        assert "duplicate" in guest.deliver("old-build")
        guest.deliver("new-build")
        if has_retries:
            guest.finish_retry()
        # The second tick became due after the upgrade.
        wait.until(lambda: guest.count_posts("TICK")[0] >= 2, WAIT_S, "two scheduled runs")
        guest.use_phone("--no-wait scout !unschedule all")
        guest.count_posts()
        guest.wait_for_open_jobs(0)
        words = ("BEFORE", "WAITING", "QUEUED", "OLD-BUILD", "NEW-BUILD")
        assert guest.count_posts(*words) == [1] * len(words)
        assert "yearly" in guest.run("a2a-bridge schedules list")
        if has_projects:
            assert unpushed_work.LISTED in guest.run("corral clones")
            guest.use_phone("--no-wait smith !new")
            assert unpushed_work.SHOWN in guest.ask_smith(unpushed_work.SHOW)
        guest.run("corral restore --check /var/before-upgrade")
        if release == NEWEST:
            check_rollback(guest, words)


def check_rollback(guest, words):
    """A waiting retry is still open, and nothing is answered twice."""
    guest.leave_continuation()
    guest.wait_for_open_jobs(1)
    guest.roll_back()
    guest.finish_continuation()
    assert guest.count_posts(*words) == [1] * len(words)
    posts = guest.ask_smith(unpushed_work.SHOW)
    assert posts.count(unpushed_work.SHOWN) == 2
    assert posts.count(timed_retry.REPLY) == 1


def check_rehearsal(guest):
    """It has the unit's user and filter, and its arguments arrive unchanged."""
    script = 'echo $(id -un) $(grep Seccomp: /proc/self/status) "$0"; curl -s https://docs.test'
    command = f"corral sandbox --agent smith --project shop -- sh -c '{script}' '%n$HOME'"
    report = guest.run(f"{command} || echo status $?")
    assert report.endswith("status 1\n"), report
    assert "smith Seccomp: 2 %n$HOME" in report, report
    assert 'Add "docs.test" to services.cowboy.agents.smith.egress.allowedHosts' in report, report
    assert "passed  git identity\npassed  commit" in report, report


@pytest.mark.timeout(3600)
def test_a_host_turns_isolate_on_and_keeps_its_conversations(tmp_path, session_seed):
    contained = "CORRAL_VM_ACCEL" not in os.environ
    if contained and (why := container.missing()):
        pytest.skip(why)
    host = render_release("0.8", tmp_path, HERE / "upgraded-people.nix")
    host.specialisations["current"] = render(HERE / "upgraded-isolated.nix")
    scenario = Scenario("upgrade", NONE_YET, {"machine": host}, contained=contained)
    doctor = f"SSL_CERT_FILE={CERTIFICATE} corral doctor --timeout 200"
    with prepared(scenario, session_seed) as run:
        alice = Guest(run.names()["machine"])
        bob = Guest(alice.machine, "bob")
        alice.start_working("0.8", has_projects=True)
        bob.start_phone()
        for guest in (alice, bob):
            guest.ask_smith(f"sh echo word-of-{guest.person} | tee -a ~/shared >own; echo kept")
        assert "trust each other" in alice.run(doctor)

        settings = json.loads(alice.run(READ_SETTINGS))
        alice.upgrade(keeps_settings=False)
        for name in ("scout", "smith"):
            settings["agents"][name]["daily_cost_max"] = 100  # the default of an isolated agent
        assert json.loads(alice.run(READ_SETTINGS)) == settings
        search = "sh echo $(cat own) $(grep -rhos 'word-of-[a-z]\\+' /var/lib | sort -u) only"
        for guest in (alice, bob):
            word = f"word-of-{guest.person}"
            assert f"echo {word} | tee" in guest.ask_smith("show history")
            assert f"{word} {word} only" in guest.ask_smith(search)
        assert unpushed_work.SHOWN in alice.ask_smith(unpushed_work.SHOW)
        assert "1 unpushed commit" in alice.run("corral clones")
        assert alice.run("cat ~smith/shared").split() == ["word-of-alice", "word-of-bob"]
        assert "isolated/smith\n" in alice.run("corral say --agent smith 'sh echo $HOME'")

        check_rehearsal(alice)
        findings = alice.run(doctor)
        assert "trust each other" not in findings, findings
        assert "docs.test (1)" in findings, findings
