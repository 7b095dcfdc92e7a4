"""Run the bridge tutorial's commands verbatim and check their output."""

import asyncio
import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import aiohttp
import asyncpg
import pytest

from corral.local.servers import wait
from corral.local.servers.matrix_client import MatrixError, Person
from corral.local.servers.synapse import PYTHON_VARIABLE
from tests.contract.local.kit import Shell

ROOT = Path(__file__).parents[4]
PAGE = ROOT / "docs/tutorial/first-mention.md"
TIMEOUT_S = 180.0
ECHO = "@echo:corral.test"
# The entry script, without the installation of its environments.
ENTRY = """#!/bin/sh
exec {python} -P -m corral.main "$@" --dir .corral/bridge
"""
SHOWN = re.compile(
    r"```bash\n\./corral say (?P<arguments>[^\n]+)\n```\n```text\n(?P<shown>.*?)```", re.DOTALL
)


def examples() -> list[tuple[str, list[str]]]:
    found = [
        (one["arguments"], one["shown"].splitlines()) for one in SHOWN.finditer(PAGE.read_text())
    ]
    assert len(found) >= 4, "the page has lost its commands"
    return found


def command(name: str, *arguments: str) -> list[str]:
    """What the entry script runs, with the interpreter of this test."""
    return [sys.executable, "-P", "-m", f"corral.local.{name}", *arguments]


@pytest.fixture(scope="module")
def work(synapse_python: Path) -> Iterator[Path]:
    """A folder in which `./corral up --bridge` runs. PostgreSQL's user must reach it."""
    folder = Path(tempfile.mkdtemp(prefix="corral-up-"))
    folder.chmod(0o755)
    environment = os.environ | {
        "PYTHONPATH": str(ROOT / "python"),
        "XDG_STATE_HOME": str(folder / ".state"),
        PYTHON_VARIABLE: str(synapse_python),
    }
    out = folder / "out"
    with out.open("wb") as log:
        in_background = ["sh", "-c", 'trap "" INT; exec "$@"', "sh"]  # as `corral up &` in a script
        up = subprocess.Popen(
            [*in_background, *command("up", "--bridge", "--dir", ".corral/bridge")],
            cwd=folder, env=environment, stdout=log, stderr=log,
        )  # fmt: skip
    try:

        def started() -> bool:
            assert up.poll() is None, out.read_text()
            return "corral say" in out.read_text()

        wait.until(started, TIMEOUT_S, "./corral up --bridge")
        yield folder
    finally:
        up.send_signal(signal.SIGINT)
        up.wait(TIMEOUT_S)
        told = out.read_text()
        shutil.rmtree(folder, ignore_errors=True)
    assert "everything is kept" in told


def run_say(work: Path, arguments: str) -> list[str]:
    done = subprocess.run(
        command("say", *shlex.split(arguments)),
        cwd=work,
        env=os.environ | {"PYTHONPATH": str(ROOT / "python"), "XDG_STATE_HOME": f"{work}/.state"},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    assert done.returncode == (1 if arguments.startswith('"fail') else 0), done.stderr + done.stdout
    return done.stdout.splitlines()


def without_progress(lines: list[str]) -> list[str]:
    """Without how far it is, which depends on how fast the machine is."""
    return [
        line
        for line in lines
        if not re.fullmatch(r"thread: \d+ % done|edit: Working on it …", line)
    ]


@pytest.mark.parametrize(("arguments", "shown"), examples())
def test_the_tutorial_shows_what_happens(work: Path, arguments: str, shown: list[str]) -> None:
    lines = run_say(work, arguments)
    told = [line for line in lines if line and not line.startswith("(")]
    assert without_progress(told) == without_progress(shown)
    if arguments.startswith('"slow 5'):
        assert 1 <= len(told) - len(without_progress(told)) <= 3


@pytest.mark.parametrize("victim", ["bridge", "postgres", "synapse"])
def test_one_answer_after_a_kill(work: Path, victim: str) -> None:
    base = work / ".corral" / "bridge"
    asking = subprocess.Popen(
        command("say", f"slow 4 {victim} survived"),
        cwd=work,
        env=os.environ | {"PYTHONPATH": str(ROOT / "python"), "XDG_STATE_HOME": f"{work}/.state"},
        stdout=subprocess.PIPE,
        text=True,
    )
    assert asking.stdout is not None
    assert asking.stdout.readline() == "reply: Working on it …\n"
    starts = (base / "agent-starts.log").read_text().splitlines()
    os.kill(int((base / "pids" / victim).read_text()), signal.SIGKILL)
    rest, _ = asking.communicate(timeout=TIMEOUT_S)
    assert without_progress(rest.splitlines()) == [f"edit: {victim} survived"]
    assert (base / "agent-starts.log").read_text().splitlines() == starts
    assert len(set(starts)) == len(starts)


async def test_no_content_remains_in_rows_logs_or_metrics(work: Path) -> None:
    """In no terminal row, no log and no metric; what a database keeps on its disk is another
    matter, and documented."""
    base = work / ".corral" / "bridge"
    word = f"quagmire{os.getpid()}"
    for arguments in (f'"{word} please"', f'"fail {word}"', f'"ask {word}?" --answer {word}'):
        assert word in " ".join(run_say(work, arguments))
    made = await asyncpg.connect((base / "database").read_text())
    try:

        async def all_ended() -> bool:
            return not await made.fetchval(
                "SELECT count(*) FROM bridge_delegations WHERE terminal_at IS NULL"
            )

        await wait.until_async(all_ended, TIMEOUT_S, "all jobs to end")
        tables = await made.fetch("SELECT tablename FROM pg_tables WHERE tablename ~ '^bridge_'")
        rows = [str(row) for (table,) in tables for row in await made.fetch(f"TABLE {table}")]
    finally:
        await made.close()
    assert len(rows) > len(tables)
    port = json.loads((base / "facts.json").read_text())["bridge_port"]
    async with aiohttp.ClientSession() as http, http.get(f"http://127.0.0.1:{port}/metrics") as got:
        metrics = await got.text()
    log = (base / "logs" / "bridge.log").read_text()
    assert "bridge_transactions_total" in metrics
    assert "job ended" in log
    assert [text for text in (*rows, metrics, log) if word in text] == []


def test_doctor_passes_and_finds_an_unreachable_homeserver(work: Path) -> None:
    base = work / ".corral" / "bridge"
    lines = re.findall(r"^export (\w+)=(.*)$", (base / "env").read_text(), re.MULTILINE)
    environment = os.environ | {name: shlex.split(value)[0] for name, value in lines}

    def examined(**more: str) -> tuple[int, dict[str, str]]:
        done = subprocess.run(
            [sys.executable, "-P", "-m", "corral.bridge.main", "doctor", "--json"],
            env=environment | {"PYTHONPATH": str(ROOT / "python")} | more,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        checks = json.loads(done.stdout)["checks"]
        return done.returncode, {
            check["code"]: check["check"] for check in checks if check["level"] != "ok"
        }

    assert examined() == (0, {})
    status, found = examined(BRIDGE_HOMESERVER_URL="http://127.0.0.1:9")
    assert (status, found) == (
        1,
        {"homeserver_unreachable": "homeserver", "encryption_unchecked": "encryption"},
    )


@pytest.mark.parametrize("name", ["status", "doctor"])
def test_the_tutorials_health_commands_find_every_service(work: Path, name: str) -> None:
    assert f"\n./corral {name}\n" in PAGE.read_text()
    lines = json.loads(Shell(work).run(name, "--json").stdout)["lines"]
    assert {line["service"] for line in lines} == {"a2a-bridge", "corral-gateway", "cowboy"}


async def test_nobody_signs_up_and_the_owner_adds_a_person(work: Path) -> None:
    base = work / ".corral" / "bridge"
    url = f"http://127.0.0.1:{json.loads((base / 'facts.json').read_text())['synapse_port']}"
    async with Person(url, "stranger") as stranger:
        for request in (stranger.register(), stranger.call("POST", "/register?kind=guest", {})):
            with pytest.raises(MatrixError, match="HTTP 403"):
                await request

    entry = work / "corral"
    entry.write_text(ENTRY.format(python=shlex.quote(sys.executable)))
    entry.chmod(0o700)
    steps = re.search(r"## Add a person.*?```bash\n(.*?)```", PAGE.read_text(), re.DOTALL)[1]
    owner = Shell(work, program=("bash", "-ec"))
    assert steps == "./corral add-user kim\n"
    printed = (await asyncio.to_thread(owner.run, steps)).stdout
    assert f"homeserver: {url}\nuser: @kim:corral.test\n" in printed
    again = (await asyncio.to_thread(owner.run, steps)).stdout
    assert again == "@kim:corral.test exists already, and keeps its password\n"
    assert not list(base.glob("new-user-*"))
    async with Person(url, "kim") as kim:
        await kim.login(re.search(r"password: (\w+)", printed)[1])
        chats = await kim.call("GET", f"/user/{kim.user_id}/account_data/m.direct")
        assert sorted(chats) == [ECHO, "@scout:corral.test"]
        room_id = await kim.create_room(invite=[ECHO])
        await wait.until_async(lambda: kim.joined(room_id, [ECHO]), TIMEOUT_S, "echo to join")
        await kim.say(room_id, "hello")
        await kim.until(
            room_id,
            lambda event: (event["sender"], event["content"].get("body")) == (ECHO, "hello"),
            "the reply",
        )


async def test_add_user_finishes_a_killed_run_and_refuses_an_agents_name(work: Path) -> None:
    def add(name, status=0):
        return asyncio.to_thread(Shell(work).run, "add-user", name, f"--dir={base}", status=status)

    base = work / ".corral" / "bridge"
    url = json.loads((base / "bridge.json").read_text())["homeserver_url"]
    for name in ("lee", "you"):  # only the first was registered with this password
        (base / f"new-user-{name}.password").write_text("unprinted")
    async with Person(url, "lee") as lee:
        await lee.register_with_secret((base / "synapse/shared.secret").read_text(), "unprinted")
    printed = (await add("lee")).stdout
    assert "password: unprinted\n" in printed
    assert f"created a chat of @lee:corral.test with {ECHO}" in printed
    assert "unprinted" not in (await add("you")).stdout
    assert "echo is the name of an agent" in (await add("echo", 64)).stderr
    assert not list(base.glob("new-user-*"))
