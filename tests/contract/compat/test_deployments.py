"""Folders, units and backups of a release's `corral up` work after an upgrade in place.

Saved commands hold paths into the package, so the release's files must be gone afterwards.
"""

import configparser
import json
import re
import shlex
import shutil
import socket
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from corral.core.wire.push_line import LABEL
from corral.local.servers import wait
from corral.local.servers.ports import free_port
from corral.local.servers.supervisor import left_behind
from tests.contract.agents import SCRIPTED_AGENT, create_repository
from tests.contract.compat.releases import NEWEST, install_release, sample_restores, sample_since
from tests.contract.local.kit import WAIT_S, Shell
from tests.contract.local.test_account import BOT, accept_chat, alice, ask, bot, server
from tests.contract.local.test_chat_agent import completion, model_api
from tests.harness.agents.lab import write
from tests.harness.bridge.account_stack import ALICE, BOT_PASSWORD
from tests.harness.forge.mocks import GitHubMock
from tests.lint.repository import ROOT
from tests.unit.runner.turns.conftest import STUB
from tests.unit.runner.turns.test_handoff import CLAUDE

__all__ = ["alice", "bot", "server"]  # fixtures

COMMIT = "git -c user.name=test -c user.email=test@corral.test commit -q --allow-empty -m"
CLAIM = f"/user/{BOT}/account_data/corral.deployment"
CONFIG = """\
# Written by a person.
[bridge]
allowed_senders = ["{person}"]
homeserver_url = "{url}"

[agents.coder]
kind = "acp"
command = ["{python}", "{script}", "{folder}"]
env = ["WORD"]  # only the service has its value
projects.shop.path = "shop"
checkouts_max = 1
account = "{bot}"
account_password_file = "password"
"""


@pytest.fixture(params=sample_since("0.4"))
def release(request):
    return request.param


@pytest.fixture
def shell(release, reachable):
    """A shell in which the release is installed. Its systemctl starts nothing."""
    install_release(release, reachable)
    stub = reachable / "bin/systemctl"
    stub.parent.mkdir()
    stub.write_text("#!/bin/sh\nprintf '%s=inactive\\n' ActiveState SubState UnitFileState\n")
    stub.chmod(0o755)
    shell = Shell(reachable)
    shell.env |= {
        "PATH": f"{stub.parent}:{shell.env['PATH']}",
        "PYTHONPATH": str(reachable / "python"),
        "XDG_CONFIG_HOME": str(reachable / ".config"),
    }
    return shell


def upgrade(shell):
    package = shell.folder / "python/corral"
    shutil.rmtree(package)
    shutil.copytree(ROOT / "python/corral", package)


def roll_back(shell):
    shutil.rmtree(shell.folder / "python/corral")
    install_release(NEWEST, shell.folder)


@contextmanager
def run_unit(shell):
    """Run the installed unit's command with its variables, until it reports that it is ready."""
    unit = configparser.ConfigParser(interpolation=None, strict=False)
    unit.read_string((shell.folder / ".config/systemd/user/corral.service").read_text())
    argv = shlex.split(unit["Service"]["ExecStart"])
    pairs = shlex.split(Path(unit["Service"]["EnvironmentFile"]).read_text())
    address = shell.folder / "notify"
    env = dict(pair.split("=", 1) for pair in pairs) | {"NOTIFY_SOCKET": str(address)}
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as manager:
        manager.bind(str(address))
        process = subprocess.Popen(argv, cwd="/", env=env, stdin=subprocess.DEVNULL)

        def is_ready():
            assert process.poll() is None
            with suppress(BlockingIOError):
                return b"READY=1" in manager.recv(4096)

        try:
            wait.until(is_ready, WAIT_S, "the service")
            yield process
        finally:
            process.terminate()
            process.wait()
            address.unlink()


def create_project(path):
    subprocess.run(["git", "init", "-q", path], check=True)
    subprocess.run([*COMMIT.split(), "first"], cwd=path, check=True)


def install_service(shell, url):
    """Return the deployment's directory."""
    folder = shell.folder
    create_project(folder / "shop")
    (folder / "password").write_text(BOT_PASSWORD)
    text = CONFIG.format(
        person=ALICE, bot=BOT, url=url, python=sys.executable, script=SCRIPTED_AGENT, folder=folder
    )
    (folder / "corral.toml").write_text(text)
    with_word = Shell(folder, shell.env | {"WORD": 'a "b"'})
    installed = with_word.run("service", "install", "--config", "corral.toml", status=1)
    assert "service: installed" in installed.stderr
    return shell.deployment("--config", "corral.toml")


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("release", "from_backup"),
    sample_restores("0.4", in_ci=NEWEST, always=(NEWEST,)),
)
async def test_a_service_keeps_its_account_session_and_clone(
    release, shell, server, bot, alice, from_backup
):
    base, backup = install_service(shell, server.url), str(shell.folder / "backup")
    config = (shell.folder / "corral.toml").read_text()
    with run_unit(shell) as process:
        room = await accept_chat(alice)
        await ask(alice, room, "!project shop remember this", "echo: remember this")
        await ask(alice, room, f"sh {COMMIT} unpushed && echo committed", "committed")
        if from_backup:
            shell.run("backup", backup)
        process.kill()
    wait.until(lambda: not left_behind(str(base)), WAIT_S, "the release's processes to exit")
    devices = {one["device_id"] for one in (await bot.call("GET", "/devices"))["devices"]}
    claim = None if release == "0.4" else await bot.call("GET", CLAIM)

    upgrade(shell)
    if from_backup:
        shutil.rmtree(base)
        shell.run("restore", "--dir", str(base), backup)
    await alice.say(room, "meanwhile")
    with run_unit(shell):
        await alice.sees(room, BOT, "echo: meanwhile")
        await ask(alice, room, "history", "remember this | sh git")
        await ask(alice, room, "sh git log --format=%s | xargs", "unpushed first")
        await ask(alice, room, "sh echo $WORD | rev", '"b" a')
        assert shell.run("doctor").stdout.endswith(" 0 failed\n")
        (history,) = shell.folder.glob("session-*")
        await ask(alice, room, "!new sh echo kept $(git log --format=%s)", "kept unpushed first")
        assert "1 unpushed commit" in shell.run("clones").stdout
    assert {one["device_id"] for one in (await bot.call("GET", "/devices"))["devices"]} == devices
    if claim:
        renewed = await bot.call("GET", CLAIM)
        assert renewed["deployment"] == claim["deployment"]
        assert renewed["start"] > claim["start"]
        assert (renewed["generation"] > claim["generation"]) == from_backup
    assert not alice.client.invited_rooms
    assert history.read_text().count("remember this") == 1

    # The manual's last step, in a shell that lacks the agent's variable.
    assert str(base) in shell.run("service", "install", status=1).stdout
    assert 'WORD=a "b"' in shlex.split((base / "service.env").read_text())
    assert (shell.folder / "corral.toml").read_text() == config


@pytest.mark.parametrize("release", sample_since("0.5", pytest.mark.suite("ci")))
def test_a_sandboxed_agent_keeps_its_home_session_choices_and_clone(shell):
    folder = shell.folder
    for name in ("home", "work", "sessions"):
        (folder / name).mkdir()
    create_project(folder / "shop")
    user = Shell(folder / "work", shell.env | {"HOME": str(folder / "home")})
    agent = (sys.executable, str(SCRIPTED_AGENT), str(folder / "sessions"))
    sandbox = ("--sandbox", f"--sandbox-writable={folder}/sessions")
    with user.up(*sandbox, f"--project=shop={folder}/shop", "--acp", "--", *agent):
        user.say("!project shop sh echo token >~/login; echo draft | tee notes")
        user.say("!model large")
        user.say("!mode plan")
    upgrade(shell)
    assert user.run("sandbox", "--", "sh", "-c", "cat ~/login").stdout == "token\n"
    with user.up():
        assert "0.25 USD" in user.run("say", "!usage").stdout
        assert "large plan" in user.run("say", "config").stdout
        assert "token draft" in user.run("say", "sh cat ~/login notes | xargs").stdout
        assert "stay behind" not in user.printed
    assert len(list(folder.glob("sessions/session-*"))) == 1
    assert not (folder / "home/login").exists()


async def upload(person, room, name):
    url = await person.upload(b"kept", "text/plain")
    await person.send(room, {"msgtype": "m.file", "body": name, "url": url})


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", sample_since("0.6"))
async def test_a_chat_keeps_its_upload_its_offer_and_the_way_back(shell, server, bot, alice):
    folder = shell.folder
    (folder / "password").write_text(BOT_PASSWORD)
    shell.env["HOME"] = str(folder)
    sessions = folder / ".claude/projects" / re.sub(r"\W|_", "-", str(folder))
    for session_id, text in {"de5c0001": "heron", "de5c0002": "wren"}.items():
        prompt = {"type": "user", "cwd": str(folder), "message": {"content": text}}
        write(sessions / f"{session_id}.jsonl", json.dumps(prompt))
    account = ("--account", BOT, "--allow", ALICE, "--password-file", "password")
    base = shell.deployment(*account)
    with shell.up(*account, "--homeserver", server.url, "--save", "--acp", "--", *CLAUDE):
        room = await accept_chat(alice)
        await ask(alice, room, "otter", "otter")
        shell.run("handoff", "de5c0001")
        await ask(alice, room, "!handoff accept", "now continues")
        await upload(alice, room, "notes.txt")
        await ask(alice, room, "sh expr 4800 + 15", "4815")
        (file,) = shell.glob("corral-attachments/notes.txt")
        shell.run("handoff", "de5c0002")
    upgrade(shell)
    with shell.up("--dir", str(base)):
        await ask(alice, room, f"sh rev {file}", "tpek")
        await ask(alice, room, "show history", '"content": "heron"')
        await ask(alice, room, "!handoff back", "is back in")
        await ask(alice, room, "show history", "otter\nshow history")
        await alice.say(room, "!handoff accept")
        await ask(alice, room, "show history", '"content": "wren"')
        assert shell.run("resume", "--list").stdout
        # Only a file that the record names is deleted.
        await ask(alice, room, f"/clear sh test -e {file} || expr 1600 + 23", "1623")


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", sample_since("0.6"))
@pytest.mark.parametrize("from_backup", [False, True])
def test_a_gateway_keeps_its_certificate_and_token(shell, from_backup):
    def read_access():
        url = re.search('url = "(https:.*#sha256=.*)"', shell.printed)[1]
        return url, (base / "gateway/token").read_text()

    base = shell.folder / "agents"
    listen = ("--agents-only", "--listen", f"127.0.0.1:{free_port()}")
    with shell.up("--dir", "agents", *listen, "--save", "--", "rev"):
        released = read_access()
        shell.run("backup", "--dir", "agents", "backup")
    upgrade(shell)
    if from_backup:
        shutil.rmtree(base)
        shell.run("restore", "--dir", "agents", "backup")
    with shell.up("--dir", "agents"):
        assert read_access() == released
        assert shell.say("--dir", "agents", "stressed") == "desserts"


@pytest.mark.parametrize("save", [[], ["--save"]], ids=["remembered", "saved"])
def test_a_chat_agent_keeps_its_model_prompt_and_history(shell, save):
    with model_api(lambda body: completion(body["model"])) as (url, requests):
        with shell.up(*save, "--model-url", url, "--model", "small", "--system", "Rhyme."):
            assert shell.say("before") == "small"
        upgrade(shell)
        with shell.up():
            assert shell.say("after") == "small"
    system, *history = requests[-1]
    assert "Rhyme." in system
    assert history == ["before", "small", "after"]


def test_an_edited_sources_file_and_a_waiting_redis_entry_are_kept(shell):
    base = shell.deployment()
    with shell.up("redis"):
        send = '. "$0" && "$1" -P -m corral.cowboy.main send scout chat --content stressed'
        subprocess.run(["sh", "-c", send, base / "env", sys.executable], env=shell.env, check=True)
    file = base / "config/scout/sources.json"
    edited = json.loads(file.read_text())
    edited["sources"]["chat"]["runner"] = {"kind": "exec", "command": [shutil.which("rev")]}
    file.write_text(json.dumps(edited))
    upgrade(shell)
    with shell.up():
        wait.until(lambda: "desserts" in shell.printed, WAIT_S, "the reply")
    assert json.loads(file.read_text()) == edited


@pytest.mark.parametrize("release", [NEWEST])
@pytest.mark.parametrize("flag", ["--isolate", "--no-sandbox"])
def test_a_short_clone_survives_a_restore_elsewhere_and_a_rollback(shell, flag):
    upgrade(installed := shell)
    old, new, backup = (str(shell.folder / name) for name in ("old", "new", "backup"))
    # A sandbox refuses links in the working directory, so the deployment must be outside it.
    shell = Shell(installed.folder / "work", installed.env)
    shell.folder.mkdir()
    create_repository(shell.folder / "shop", notes="text")
    with shell.up("--dir", old, flag, "--project=shop=shop", "--save", "--acp", "--", *STUB):
        reply = shell.run("say", "--dir", old, "!project shop sh echo heron >work; pwd").stdout
        assert re.search(rf"{old}/clones/\w{{8}}$", reply)
        assert " MiB" in shell.run("clones", "--dir", old, "--sizes").stdout
        shell.run("backup", "--dir", old, backup)
    shutil.rmtree(old)
    shell.run("restore", "--dir", new, backup)
    roll_back(installed)
    with shell.up("--dir", new):
        assert "heron" in shell.run("say", "--dir", new, "sh cat work").stdout
        assert "1 uncommitted" in shell.run("clones", "--dir", new).stdout


FORGE_CONFIG = """\
[agents.scout]
kind = "acp"
command = {command}
isolate = true
env_files = ["token"]
default_project = "shop"
projects.shop = {{ path = "shop", token_env = "SHOP_TOKEN", forge = "github" }}
"""


@pytest.mark.parametrize("release", sample_since("0.9", pytest.mark.suite("ci")))
def test_a_pushed_branch_is_reported_once_and_followed_to_its_merge(shell):
    """Its push journal, merge record and short clone cross both ways."""
    user = Shell(shell.folder / "work", shell.env)
    user.folder.mkdir()
    directory = ("--dir", str(shell.folder / "up"))

    def say(text):
        return user.run("say", *directory, text).stdout

    def push(name):
        return say(f"sh echo >{name}; git add .; {COMMIT} {name}; git push -q; pwd")

    with GitHubMock(shell.folder / "forge") as forge:
        subprocess.run(["git", "clone", "-q", forge.bare, "shop"], cwd=user.folder, check=True)
        set_url = ["git", "remote", "set-url", "origin", forge.clone_url]
        subprocess.run(set_url, cwd=user.folder / "shop", check=True)
        write(user.folder / "token", f"SHOP_TOKEN={forge.token}")
        write(user.folder / "corral.toml", FORGE_CONFIG.format(command=json.dumps(STUB)))
        with user.up(*directory, "--config=corral.toml"):
            reply = push("one")
        clone, branch = re.search(r"(?s)(/\S+/clones/\w{8}).*Pushed `(.+?)`", reply).groups()
        forge.git("update-ref", "refs/heads/main", branch)

        upgrade(shell)
        with user.up(*directory):
            reply = say("sh pwd")
            assert clone in reply
            assert "was merged" in reply
            assert f"{LABEL} No new push." in reply
            assert f"{LABEL} Pushed `{branch}-2`" in push("two")

        roll_back(shell)
        with user.up(*directory):
            assert say("sh ls").split() == f"reply: one two {LABEL} No new push.".split()
            assert f"{LABEL} Pushed `{branch}-2`" in push("three")
