"""`corral up --account`, against a separate Synapse with default rate limits."""

import asyncio
import contextlib
import json
import re
import shlex
import shutil
import subprocess
import sys
import tomllib

import aiohttp
import asyncpg
import pytest
from yarl import URL

from corral.local.servers import synapse, wait
from corral.local.servers.matrix_client import Person
from corral.local.servers.ports import free_port
from tests.contract.local.kit import WAIT_S, Shell
from tests.harness.bridge.account_stack import ALICE, BOT_PASSWORD, STOCK_LIMITS
from tests.harness.bridge.encrypted_stack import Member
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.nio_person import ok
from tests.harness.console import Console
from tests.harness.https_proxy import HOST, https_proxy

BOT = "@bot:corral.test"
WHO = ("--account", BOT, "--allow", ALICE)
UNUSED_URL = f"http://127.0.0.1:{free_port()}"
NOWHERE = ("--homeserver", UNUSED_URL)


@pytest.fixture
def shell(reachable):
    """It could not start a Synapse."""
    shell = Shell(reachable)
    shell.env[synapse.PYTHON_VARIABLE] = str(reachable / "no-synapse")
    (reachable / "password").write_text(BOT_PASSWORD + "\n")
    return shell


@pytest.fixture
def server(reachable):
    ready_to_start()
    server = synapse.Synapse(reachable / "public", synapse.Options(settings=STOCK_LIMITS))
    server.start()
    yield server
    server.stop()


@pytest.fixture
async def bot(server):
    async with Person(server.url, "bot") as bot:
        await bot.register(BOT_PASSWORD)
        yield bot


@pytest.fixture
async def alice(server, reachable):
    async with Member(server.url, "alice-1", reachable) as alice:
        yield alice


@pytest.fixture
def a2a_url(shell):
    port = free_port()
    argv = [sys.executable, "-P", "-m", "corral.local.agents.a2a_echo", str(port)]
    with subprocess.Popen([*argv, shell.folder / "starts"], env=shell.env) as process:
        yield f"http://127.0.0.1:{port}"
        process.terminate()


async def accept_chat(person):
    (room,) = await person.until(lambda: list(person.client.invited_rooms), "an invitation")
    ok(await person.client.join(room))
    await person.sees(room, BOT, "Hi, I am")
    return room


async def ask(person, room, text, reply):
    await person.say(room, text)
    await person.sees(room, BOT, reply)


@pytest.mark.timeout(600)
async def test_one_command_gives_an_encrypted_chat_that_survives_a_restore(
    shell, server, bot, alice
):
    flags = (*WHO, "--password-file", "password", "--homeserver", server.url)
    base, backup = shell.deployment(*WHO), str(shell.folder / "backup")
    with shell.up(*flags, "--webhook", "ci=Explain"):
        assert f"as {ALICE}, accept the invitation from {BOT}" in shell.printed
        assert "warning" not in shell.printed
        room = await accept_chat(alice)
        await ask(alice, room, "hello there", "hello there")
        assert alice.client.rooms[room].encrypted
        config = json.loads((base / "bridge.json").read_text())
        assert not [key for key in config if "rate" in key or "burst" in key]
        secret = {"Authorization": f"Bearer {(base / 'webhook_secret').read_text()}"}
        async with aiohttp.ClientSession(headers=secret) as http:
            await http.post(f"http://127.0.0.1:{config['webhook_port']}/hooks/ci", data="red build")
        await alice.sees(room, BOT, "red build")
        assert "in your Matrix app" in shell.run("say", "hello", status=64).stderr
    assert not (base / "synapse").exists()

    with shell.up(*flags, "--", "rev"):
        assert "invitation" not in shell.printed
        assert shell.printed.count("up: starting") == 1
        asked = await alice.say(room, "stressed")
        await alice.sees(room, BOT, "desserts")
    await alice.say(room, "reward")
    with shell.up("--dir", str(base)):
        await alice.sees(room, BOT, "drawer")
        assert "this start only" not in shell.printed
        assert shell.run("doctor").stdout.endswith(" 0 with warnings, 0 failed\n")
        assert "scout" in shell.run("trace", asked).stdout
        assert shell.run("logs", "-n", "1000", "bridge").stdout.count('"logged in"') == 1
        assert len(Console(shell.printed).get("messages")["messages"]) >= 3
        shell.run("backup", backup)
    assert (await bot.call("GET", f"/profile/{BOT}"))["displayname"] == "bot"

    shutil.rmtree(base)
    restored = str(shell.folder / ".corral/new")
    shell.run("restore", "--dir", restored, backup)
    with shell.up("--dir", restored):
        await ask(alice, room, "deliver", "reviled")


@pytest.mark.timeout(600)
async def test_a_second_directory_needs_the_flag_that_takes_over(shell, server, bot, alice):
    flags = (*WHO, "--password-file", "password", "--homeserver", server.url)
    old, new = (("--dir", str(shell.folder / name)) for name in ("old", "new"))
    backup = str(shell.folder / "backup")
    with shell.up(*old, *flags):
        room = await accept_chat(alice)
        assert "--take-over" in shell.run("up", *new, *flags, status=78).stderr
        assert len((await bot.call("GET", "/devices"))["devices"]) == 2
        with shell.up(*new, *flags, "--take-over"):
            assert "was taken over" in shell.run("status", *old, status=1).stdout
            shell.run("backup", *new, backup)
            await alice.sync(0)
            await ask(alice, room, "pay the invoice", "pay the invoice")
    assert "take_over" not in (shell.folder / "new/corral.toml").read_text()
    assert "was taken over" in shell.run("up", *old, status=78).stderr
    shell.run("restore", *old, "--replace", backup)
    with shell.up(*old):
        await alice.sync(0)
        await ask(alice, room, "still there", "still there")
    assert not [one for one in alice.messages(room, BOT) if " run" in one["content"]["body"]]


@pytest.mark.timeout(600)
async def test_a_typed_password_is_kept_only_if_it_works(shell, server, bot, alice):
    flags, base = (*WHO, "--homeserver", server.url), shell.deployment(*WHO)
    key = "A" * 43
    master = {"user_id": BOT, "usage": ["master"], "keys": {f"ed25519:{key}": key}}
    await bot.call("POST", "/keys/device_signing/upload", {"master_key": master})
    async with shell.terminal("up", *flags) as terminal:
        await terminal.shows(f"Password of {BOT}: ")
        terminal.type("mistyped")
        await terminal.shows("the password is wrong")
        assert await terminal.process.wait() == 78
    assert not list(base.glob("password*"))
    async with shell.terminal("up", *flags) as terminal:
        await terminal.shows(f"Password of {BOT}: ")
        terminal.type(BOT_PASSWORD)
        await terminal.shows("already has cross-signing keys")
        terminal.type("no")
        assert BOT_PASSWORD not in await terminal.shows("Next step")
    (file,) = base.glob("password*")
    assert file.stat().st_mode & 0o777 == 0o600
    with shell.up(*flags, "--replace-cross-signing"):
        assert "already has cross-signing keys" not in shell.printed
    assert "replace_cross_signing" not in (base / "corral.toml").read_text()


@pytest.mark.timeout(600)
async def test_a_later_start_survives_an_outage_and_a_service_a_refusal(
    shell, a2a_url, server, bot, alice
):
    token, base = shell.folder / "token", shell.deployment(*WHO)
    flags = (*WHO, "--token-file", "token", "--homeserver", server.url, "--a2a", a2a_url)
    token.write_text("wrong")
    assert "token that is wrong" in shell.run("up", "--service", *flags, status=78).stderr
    token.write_text(bot.token)
    with shell.up(*flags):
        room = await accept_chat(alice)

    server.stop()
    with shell.up("--dir", str(base)):
        assert "the homeserver is unavailable" in shell.printed
        ledger = await asyncpg.connect((base / "database").read_text())
        await ledger.execute("UPDATE bridge_accounts SET synced_at = now() - interval '1 hour'")
        await ledger.close()
        assert "has not synced for 60 minutes" in shell.run("status", status=1).stdout
        assert "has not synced" in json.dumps(Console(shell.printed).get("status"))
        server.start()
        await ask(alice, room, "after the outage", "after the outage")

    token.write_text("wrong")
    assert str(token) in shell.run("up", "--dir", str(base), status=78).stderr
    with shell.start("up", "--service", "--dir", str(base)) as service:
        try:
            assert "cannot receive" in await asyncio.to_thread(service.stdout.readline)
            token.write_text(bot.token)
            await ask(alice, room, "with the new token", "with the new token")
        finally:
            service.terminate()
        assert "token that is wrong" in service.stderr.read()


async def test_another_account_reports_a_missing_token_file(shell, a2a_url, server, bot, alice):
    async with Person(server.url, "first") as first:
        await first.register(BOT_PASSWORD)
    token = shell.folder / "token"
    token.write_text(first.token)
    (shell.folder / "corral.toml").write_text(f"""
        [bridge]
        homeserver_url = "{server.url}"
        allowed_senders = ["{ALICE}"]
        [agents.first]
        url = "{a2a_url}"
        account = "@first:corral.test"
        account_token_file = "token"
        [agents.second]
        url = "{a2a_url}"
        account = "{BOT}"
        account_password_file = "password"
    """)
    with shell.up("--config", "corral.toml"):
        await alice.until(lambda: len(alice.client.invited_rooms) == 2, "two invitations")
        rooms = {room.inviter: room.room_id for room in alice.client.invited_rooms.values()}
        for account in ("@first:corral.test", BOT):
            ok(await alice.client.join(rooms[account]))
            await alice.sees(rooms[account], account, "Hi, I am")
    token.unlink()
    flags = ("--config", "corral.toml", "--bridge-setting", "alert_after_s=1")
    with shell.start("up", "--service", *flags) as service:
        try:
            assert "cannot receive" in await asyncio.to_thread(service.stdout.readline)
            await ask(alice, rooms[BOT], "still here", "still here")
            await alice.sees(rooms[BOT], BOT, "Fault: account first")
            token.write_text(first.token)
            await alice.sees(rooms[BOT], BOT, "Resolved: account first")
        finally:
            service.terminate()


@pytest.mark.parametrize(
    ("flags", "status", "message"),
    [
        (("--account", BOT), 64, "needs --allow"),
        (("--account", BOT, "--allow", BOT), 78, "create a second account"),
        (("--account", BOT, "--allow", "@*:corral.test"), 64, "a whole user id"),
        (("--allow", ALICE), 64, "needs --account"),
        ((*WHO, "--replace-cross-signing", ALICE), 64, "no agent has the account"),
        (("--take-over",), 64, "needs --account"),
        ((*WHO, "--take-over", "--service"), 64, "at each restart"),
        (WHO, 64, "no terminal"),
        ((*WHO, "--password-file", "missing"), 78, "missing: cannot be read"),
        ((*WHO, "--password-file", "/dev/stdin"), 78, "not a regular file"),
        ((*WHO, "--password-file", "password"), 69, "no Matrix homeserver responds"),
        ((*WHO, "--synapse-database", "postgres"), 78, "no Synapse runs here"),
        ((*WHO, "--a2a", UNUSED_URL, "--", "rev"), 64, "for one agent"),
    ],
)
def test_a_mistake_is_named_before_anything_starts(shell, flags, status, message):
    printed = shell.run("up", *NOWHERE, *flags, status=status).stderr
    assert message in printed
    assert "starting" not in printed


def test_a_server_that_is_not_found_ends_the_first_start(shell):
    flags = ("--account", f"@bot:127.0.0.1:{free_port()}", "--allow", ALICE)
    printed = shell.run("up", *flags, "--password-file", "password", status=69).stderr
    assert "could not reach 127.0.0.1" in printed
    assert "--homeserver" in printed


def test_the_account_follows_the_agent_and_is_saved(shell):
    base = shell.deployment(*WHO)
    here, first = ("--dir", str(base)), (*WHO, *NOWHERE, "--token-file", "password")

    def check(*flags):
        return tomllib.loads(shell.run("up", "--check", *here, *flags).stdout)

    account = {"account": BOT, "account_token_file": str(shell.folder / "password")}
    shell.run("up", *first, "--a2a", UNUSED_URL, status=69)
    assert check()["agents"] == {"agent": {"url": UNUSED_URL, **account}}
    assert check("--", "rev")["agents"]["scout"].items() >= account.items()
    other = check("--account", "@bot:127.0.0.1", "--allow", ALICE)
    assert "homeserver_url" not in other["bridge"]
    assert "account_token_file" not in other["agents"]["agent"]

    shell.run(
        "up", *here, "--save", "--schedule", "news=every day at 08:00 Go", "--", "rev", status=69
    )
    assert list(check()["agents"]) == ["scout"]
    settings = json.loads((base / "bridge.json").read_text())
    assert [settings["schedules"]["news"][key] for key in ("room", "owner")] == [ALICE, ALICE]
    assert settings["operator"] == ALICE
    assert "display_name" not in settings["agents"]["scout"]
    assert "corral.test" not in json.dumps(settings).replace(ALICE, "").replace(BOT, "")

    (base / "corral.toml").write_text("[bridge]\n")
    assert "cannot run without an account" in shell.run("up", *here, status=78).stderr


def test_a_folder_with_its_own_synapse_is_refused(shell):
    base = shell.deployment("--bridge")
    (base / "synapse").mkdir(parents=True)
    (base / "synapse/homeserver.json").write_text("{}")
    printed = shell.run("up", "--dir", str(base), *WHO, *NOWHERE, status=78).stderr
    assert "choose another --dir" in printed
    assert [path.name for path in base.iterdir()] == ["synapse"]
    assert shell.deployment(*WHO) != base


@pytest.mark.timeout(600)
async def test_a_file_gives_each_agent_its_account(shell, server, bot, alice):
    async with Person(server.url, "second") as second:
        await second.register("another password")
    (shell.folder / "second").write_text("mistyped")
    (shell.folder / "my.toml").write_text(f"""
        [bridge]
        allowed_senders = ["{ALICE}"]
        homeserver_url = "{server.url}"
        [agents.mirror]
        command = ["rev"]
        account = "{BOT}"
        account_password_file = "password"
        display_name = "Mirror"
        [agents.echo]
        account = "{second.user_id}"
        account_password_file = "second"
    """)
    printed = shell.run("up", "--config", "my.toml", status=78).stderr
    assert f"up: {second.user_id} cannot log in" in printed
    (shell.folder / "second").write_text("another password")
    with shell.up("--config", "my.toml"):
        await alice.until(lambda: len(alice.client.invited_rooms) == 2, "two invitations")
        rooms = {room.inviter: room.room_id for room in alice.client.invited_rooms.values()}
        for user_id, reply in ((BOT, "desserts"), (second.user_id, "stressed")):
            ok(await alice.client.join(rooms[user_id]))
            await alice.sees(rooms[user_id], user_id, "Hi, I am")
            await alice.say(rooms[user_id], "stressed")
            await alice.sees(rooms[user_id], user_id, reply)
        assert (await bot.call("GET", f"/profile/{BOT}"))["displayname"] == "Mirror"


def test_the_service_is_installed_with_its_account(shell):
    stub = shell.folder / "systemctl"
    stub.write_text("#!/bin/sh\nprintf '%s=off\\n' ActiveState SubState UnitFileState\n")
    stub.chmod(0o700)
    shell.env |= {"PATH": str(shell.folder), "XDG_CONFIG_HOME": str(shell.folder)}
    install, unit = ("service", "install", *WHO, *NOWHERE), shell.folder / "systemd/user"
    assert "no terminal" in shell.run(*install, status=64).stderr
    assert not unit.exists()
    shell.run(*install, "--password-file", "password", status=1)  # the stub starts nothing
    (command,) = re.findall("ExecStart=(.*)", (unit / "corral.service").read_text())
    words = shlex.split(command)
    assert UNUSED_URL in shell.run(*words[words.index("up") :], status=69).stderr


@pytest.mark.timeout(600)
async def test_a_homeserver_behind_a_proxy_with_its_own_authority(shell, server, bot, alice):
    flags = (*WHO, "--password-file", "password", "--homeserver", f"https://{HOST}", "--", "rev")
    (shell.folder / "corral.toml").write_text(
        f'[bridge]\noperator = "{ALICE}"\nheartbeat_url = "https://{HOST}:444/health"\n'
    )
    flags = ("--config", "corral.toml", *flags)
    plain = shell.env
    async with https_proxy(shell.folder / "tls", URL(server.url).port) as proxy:
        untrusting = plain | {"HTTPS_PROXY": proxy.url, "HTTP_PROXY": proxy.url}
        shell.env = untrusting
        refused = await asyncio.to_thread(shell.run, "up", *flags, status=69)
        assert "TLS certificate is not trusted" in refused.stderr

        shell.env = untrusting | {"SSL_CERT_FILE": "tls/ca.crt"}
        with contextlib.ExitStack() as running:
            await asyncio.to_thread(running.enter_context, shell.up(*flags))
            await ask(alice, await accept_chat(alice), "stressed", "desserts")
            shell.env = plain
            doctor = await asyncio.to_thread(shell.run, "doctor")
            assert doctor.stdout.endswith(" 0 failed\n")
            await asyncio.to_thread(
                wait.until, lambda: f"{HOST}:444" in proxy.targets, WAIT_S, "a heartbeat"
            )
            await asyncio.to_thread(running.close)
        assert set(proxy.targets) == {f"{HOST}:443", f"{HOST}:444"}

        shell.env = untrusting
        refused = await asyncio.to_thread(shell.run, "up", *flags, status=78)
        assert "TLS certificate is not trusted" in refused.stderr
        assert "p%40ss" not in shell.run("logs", "-n", "1000").stdout
