"""The README's host answers `corral say`, alerts its operator, and runs coding agents overnight.

This is no scenario of `scenarios/`, because it needs the real agents from npm.
"""

import contextlib
import json
import shlex
import shutil
from datetime import timedelta
from pathlib import Path

import pytest

from corral.local.servers import wait
from tests.agents.test_work import call
from tests.contract.bridge.ledger.test_automatic_retries import DUE, WAITING
from tests.harness import conda
from tests.harness.agents import lab, scripted_model
from tests.nix.test_manual import module, read_snippets
from tests.vm import container, unpushed_work
from tests.vm.image import HERE, PREFIX
from tests.vm.scenario import NONE_YET, Scenario, prepared, render
from tests.vm.test_upgrade import CERTIFICATE, WAIT_S, Guest

pytestmark = pytest.mark.timeout(1800)
DOMAIN = "matrix.example.org"
AGENTS = "/opt/agents"
SERVE_MODEL = f"""
import pathlib, ssl, http.server, scripted_model
server = http.server.ThreadingHTTPServer(("127.0.0.1", 8099), scripted_model.Handler)
server.directory = pathlib.Path("/run")
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain("{CERTIFICATE}", "/var/lib/tls/key.pem")
server.socket = context.wrap_socket(server.socket, server_side=True)
server.serve_forever()
"""
CLONE = "~smith/channels/checkouts-smith/a2a/shop-*/"
EVERYTHING = (
    "cowboy-runner-smith cowboy-smith redis-cowboy a2a-gateway a2a-bridge postgresql "
    "corral-api-smith_openai"
)


def install_agents(guest, folder):
    codex = lab.find_native_codex()
    lab.package_like_nixpkgs(folder / "adapter", f"{AGENTS}/codex/bin/codex")
    shutil.copy(scripted_model.__file__, folder)
    (folder / "serve.py").write_text(SERVE_MODEL)
    node = Path(conda.install("nodejs", lab.NODE_VERSION, "node"))
    guest.run(f"mkdir {AGENTS}; mount -t tmpfs -o size=2g agents {AGENTS}")
    guest.machine.copy_folder(folder, AGENTS)
    guest.machine.copy_folder(codex.parents[1], f"{AGENTS}/codex")
    guest.machine.copy_folder(node.parents[1], f"{AGENTS}/node")
    guest.run(f"chmod -R a+rX {AGENTS}")
    guest.run(f"systemd-run --unit=model /{PREFIX}/bin/python {AGENTS}/serve.py")
    guest.machine.wait_for_open_port(8099)


def install_older_claude(guest):
    modules = lab.install_other("oldest") / "node_modules"
    for name in ("@agentclientprotocol", "@anthropic-ai", "zod"):
        guest.machine.copy_folder(modules / name, f"{AGENTS}/claude/node_modules/{name}")
    program = "../node_modules/@agentclientprotocol/claude-agent-acp/dist/index.js"
    guest.run(f"cd {AGENTS}/claude; mkdir bin; ln -s {program} bin/claude-agent-acp")
    guest.run(f"chmod -R a+rX {AGENTS}")


@contextlib.contextmanager
def start_host(folder, seed, *additions, change=""):
    """Boot the host. The module `change` makes its specialisation `changed`."""
    if why := container.missing():
        pytest.skip(why)
    (snippet,) = read_snippets("README.md")
    (folder / "readme.nix").write_text(module(snippet))
    modules = [folder / "readme.nix", HERE / "readme-additions.nix", *additions]
    host = render(*modules)
    if change:
        (folder / "change.nix").write_text(change)
        host.specialisations["changed"] = render(*modules, folder / "change.nix")
    scenario = Scenario("readme", NONE_YET, {"machine": host}, contained=True)
    with prepared(scenario, seed) as run:
        guest = Guest(run.names()["machine"])
        guest.machine.wait_for_unit("corral-users.service")
        install_agents(guest, folder / "agents")
        guest.run(f"echo 127.0.0.1 {DOMAIN} >>/etc/hosts")
        guest.start_phone(DOMAIN)
        yield guest


@pytest.fixture(scope="module")
def guest(tmp_path_factory, session_seed):
    folder = tmp_path_factory.mktemp("readme")
    with start_host(folder, session_seed, HERE / "readme-unisolated.nix") as guest:
        guest.run(f"cd /srv; {unpushed_work.CREATE_PROJECT}; chmod -R a+w .")
        yield guest


def compose_task():
    """Each step logs its name, and waits for the test."""
    step = "echo {0} >>steps; until test -e {0}.go; do sleep 0.2; done".format
    push = "git add steps && git commit -qm night && git push origin HEAD:night"
    calls = [
        f"RUN{{{{{step('write')}}}}}",
        f"RUN{{{{{step('fix')}}}}}",
        call("exec_command", cmd=step("suite"), yield_time_ms=500),
        f"RUN{{{{{step('lint')}}}}}",
        f"HOLD{{{{killed}}}} RUN{{{{{push}}}}} ESCALATE",
    ]
    return " NEXT ".join(calls) + " THEN{{I have pushed.}} REVIEW{{allow}} RESUME"


def test_one_message_becomes_a_pushed_branch_overnight(guest):
    def wait_for(command):
        guest.machine.wait_until_succeeds(command, timeout=timedelta(seconds=WAIT_S))

    def finish_step(name, meanwhile="true"):
        wait_for(f"grep -x {name} {CLONE}steps")
        guest.run(f"{meanwhile}; cd {CLONE}; touch {name}.go")

    def skip_wait(cure):
        wait.until(lambda: int(guest.query(WAITING)), WAIT_S, "the waiting retry")
        guest.run(cure)
        guest.query(DUE)

    guest.use_phone(f"--no-wait smith {compose_task()}")
    finish_step("write", "date -d 1hour +%s >/run/usage-limit")
    skip_wait("rm /run/usage-limit")
    finish_step("fix", "echo 529 >/run/outage")
    skip_wait("rm /run/outage")
    wait_for(f"grep -x lint {CLONE}steps")
    finish_step("suite")
    finish_step("lint")
    wait_for("ls /run/killed.held ~smith/channels/work-smith/a2a/*.settled.txt")
    guest.run(f"corral-vm kill --all {EVERYTHING}; touch /run/killed")

    wait_for("grep -q 'new branch' /run/requests.jsonl")
    pushed = guest.run("git -C /srv/shop show night:steps").split()
    assert sorted(pushed) == ["fix", "lint", "suite", "write"]
    posts = "\n".join(guest.use_phone("--read smith I have pushed."))
    for text in ("Usage limit", "I will keep trying", "I was interrupted", "I have pushed."):
        assert posts.count(text) == 1, posts
    assert "Fault" not in posts
    assert guest.count_posts("Fault") == [0]
    assert not json.loads(guest.run("corral messages --attention --json"))["total"]
    host_faults = guest.run("corral check-host")
    assert "self-signed" in host_faults
    assert "smith" not in host_faults


def test_say_reaches_a_script_and_codex(guest):
    assert "reply: !STOP\n" in guest.run("corral say '!stop'")

    reply = guest.run("corral say --agent smith --json 'SAY{{from Codex}}' 2>/dev/null")
    assert json.loads(reply)["text"].endswith("from Codex")
    assert "the-real-key" in guest.run("cat /run/requests.jsonl")
    guest.run("test -d ~smith/.codex/sessions && test ! -e ~smith/.codex/auth.json")


def test_an_older_claude_stops_and_fetches_from_an_allowed_host(guest):
    install_older_claude(guest)
    fetch = call("WebFetch", url=f"https://{DOMAIN}/.well-known/matrix/client", prompt="read")
    say = "corral say --agent tailor"
    guest.run(f"{say} {shlex.quote(fetch)}")
    assert "Canceled." in guest.run(f"{say} '!stop'")
    reply = guest.run(f"{say} --answer yes {shlex.quote(fetch)}")
    requests = guest.run("cat /run/requests.jsonl")
    assert "m.homeserver" in requests, reply
    assert '"model": "own-model' in requests


def test_a_failed_backup_raises_an_alert(guest):
    guest.run("mount -t tmpfs -o size=4k full /var/backup/corral")
    guest.run("! systemctl start corral-backup")
    alert = "Fault: corral-backup.service"
    wait.until(lambda: guest.count_posts(alert) == [1], WAIT_S, "the alert")
