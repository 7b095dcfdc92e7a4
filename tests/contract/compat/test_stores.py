"""A release writes its stores and is killed. The current code finishes the work from them."""

import asyncio
import json
import re
import subprocess
import sys
from itertools import chain
from pathlib import Path

import asyncpg
import pytest

from corral import programs
from corral.bridge.matrix.messages import SEPARATE
from corral.cowboy.config import load_sources
from corral.cowboy.domain import NOTICES, Outcome
from corral.local.servers import wait
from corral.local.servers.matrix_client import shown
from corral.local.servers.postgres import PostgresServer, choose_postgres
from corral.local.servers.supervisor import left_behind
from tests import suites
from tests.contract.agents import SCRIPTED_AGENT
from tests.contract.compat.releases import (
    MIGRATIONS,
    NEWEST,
    RELEASES,
    extract_release,
    install_release,
    sample_restores,
    sample_since,
)
from tests.contract.local.kit import WAIT_S, Shell, visible_replies
from tests.crash.tamq_kit import Armed, Pane
from tests.harness.bridge.homeserver import ready_to_start
from tests.lint.repository import ROOT

RELEASED_UP = "import sys; from corral.local import up; up.main(sys.argv[2:])"


@pytest.fixture(scope="module")
def release(request, tmp_path_factory):
    """The import root of a release, from the repository's history."""
    folder = tmp_path_factory.mktemp("release")
    install_release(request.param, folder)
    extract_release(request.param, folder, "examples")
    return str(folder / "python")


@pytest.mark.suite("ci")
@pytest.mark.parametrize("release", [NEWEST], indirect=True)
@pytest.mark.parametrize(("service", "count"), MIGRATIONS.items())
def test_released_migrations_are_unchanged_and_come_first(release, service, count):
    def read_migrations(root):
        files = Path(root).glob(f"corral/{service}/sql/migrations/*.sql")
        return [file.read_text() for file in sorted(files)]

    released = read_migrations(release)
    assert len(released) == count
    assert read_migrations(ROOT / "python")[:count] == released


@pytest.mark.parametrize(
    "release", suites.mark_cases(RELEASES, "0.1", pytest.mark.suite("ci")), indirect=True
)
def test_tamq_keeps_receipts_keys_and_sessions(release, tmp_path):
    tamq = Armed(tmp_path)
    pane = Pane(tamq, tmp_path)
    current, tamq.environ["PYTHONPATH"] = tamq.environ["PYTHONPATH"], release

    def send(key):
        return tamq.run_json("send", "--repo", "shop", "--key", key, f"body {key}")["message_id"]

    try:
        tamq.start()
        assert pane.attach() == 0
        done = send("done")
        tamq.wait_for(done, "awaiting_ack")
        tamq.run_json("ack", done)
        receipt = tamq.receipt(done)
        copy_mode = ["tmux", "-S", pane.tmux.socket, "copy-mode", "-t", pane.tmux.pane]
        subprocess.run(copy_mode, check=True)
        waiting = send("open")
        tamq.kill()

        tamq.environ["PYTHONPATH"] = current
        subprocess.run([*copy_mode, "-q"], check=True)
        tamq.start()
        tamq.wait_for(waiting, "awaiting_ack")
        assert receipt.items() <= tamq.receipt(done).items()
        assert (send("done"), send("open")) == (done, waiting)
        assert ["body open" in text for text in pane.submitted] == [False, True]
    finally:
        tamq.close()
        pane.tmux.close()


async def until_jobs(base, total, finished):
    ledger = await asyncpg.connect((base / "database").read_text())

    async def reached():
        row = await ledger.fetchrow("SELECT count(*), count(terminal_at) FROM bridge_delegations")
        return tuple(row) == (total, finished)

    try:
        await wait.until_async(reached, WAIT_S, f"{finished} of {total} jobs to finish")
    except wait.WaitTimeoutError as error:
        error.add_note(str(await ledger.fetch("SELECT state, reason FROM bridge_delegations")))
        raise
    finally:
        await ledger.close()


async def ask(person, room_id, text):
    content = {"msgtype": "m.text", "body": f"@scout {text}", SEPARATE: True}
    await person.send(room_id, content | {"m.mentions": {"user_ids": ["@scout:corral.test"]}})


async def leave_work(shell, base):
    """One finished turn, one running, and one job queued behind it."""
    async with shell.room() as (person, room_id):
        for text in ("finished", "slow 3000 running", "queued"):
            await ask(person, room_id, text)
    await until_jobs(base, 3, 1)
    await wait.until_true(lambda: agents(base), WAIT_S, "the second run")


def agents(base):
    """The live processes in the runner's records."""
    pids = [
        json.loads(file.read_text())["pid"] for file in base.glob("agents/run/scout/runs/*.json")
    ]
    return [pid for pid in pids if is_agent(pid)]


def is_agent(pid):
    try:
        return re.search(rb"(scout|uppercase)\.py", Path(f"/proc/{pid}/cmdline").read_bytes())
    except OSError:
        return False


async def final_replies(shell, base, total=3):
    await until_jobs(base, total, total)
    async with shell.room() as room:
        return await visible_replies(*room)


def backup(verb, shell, base):
    env = programs.environment([base], shell.env)
    env["PATH"] = f"{choose_postgres().folder}:{env['PATH']}"
    program = Path(__file__).with_name("local_backup.py")
    argv = [sys.executable, "-P", program, verb, base, shell.folder / "backup"]
    subprocess.run(argv, env=env, check=True)


def open_shells(release, folder):
    """The deployment's directory, a shell with the release, and one with the current code."""
    new = Shell(folder)
    old = Shell(folder, new.env | {"PYTHONPATH": release}, (sys.executable, "-c", RELEASED_UP))
    if Path(release, "corral/local/stack/location.py").exists():  # since 0.3
        return old.deployment("--bridge"), old, new
    (folder / ".corral/bridge").mkdir(parents=True)
    return new.deployment("--dir", ".corral/bridge"), old, new  # it has to be named once


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("release", "from_backup"),
    sample_restores("0.1", in_ci="0.1", always=RELEASES),
    indirect=["release"],
)
def test_open_work_finishes_and_finished_work_stays(release, reachable, from_backup):
    ready_to_start()
    base, old, new = open_shells(release, reachable)
    with old.up("--bridge") as process:
        asyncio.run(leave_work(old, base))
        (orphan,) = agents(base)
        if from_backup:
            backup("make", old, base)
        process.kill()  # its services die with it
    wait.until(lambda: not left_behind(str(base)), WAIT_S, "the release's processes to exit")
    for file in base.glob("agents/config/*/sources.json"):
        assert set(load_sources(file).sources) == {"a2a", "chat", "echo"}
    if from_backup:
        killed = Path("/proc", (base / "pg/data/postmaster.pid").read_text().split()[0])
        wait.until(lambda: not killed.exists(), WAIT_S, "PostgreSQL to be reaped")
        postgres = PostgresServer(base / "pg", choose_postgres())
        postgres.start()
        try:
            backup("restore", new, base)
        finally:
            postgres.stop()
    with new.up("--bridge"):
        replies = asyncio.run(final_replies(new, base))
        assert not is_agent(orphan)
        assert new.say("--agent", "scout", "later") == "LATER"
    (notice,) = replies.pop("@scout slow 3000 running")
    assert "The agent was interrupted. The outcome is unknown." in notice
    assert replies == {"@scout finished": ["FINISHED"], "@scout queued": ["QUEUED"]}


async def leave_approval(shell, base):
    """One finished turn, one that waits for an approval, and one job queued behind it."""
    async with shell.room() as (person, room_id):
        for text in ("remember this", "run deploy", "queued"):
            await ask(person, room_id, text)
        question = await person.until(
            room_id, lambda event: "Run deploy" in shown(event), "a question", WAIT_S
        )
    await until_jobs(base, 3, 1)
    return question["event_id"]


async def approve(shell, question):
    async with shell.room() as (person, room_id):
        await person.say(room_id, "yes", reply_to=question)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", sample_since("0.2", pytest.mark.suite("ci")), indirect=True)
def test_acp_session_and_open_approval_survive_the_upgrade(release, reachable):
    ready_to_start()
    base, old, new = open_shells(release, reachable)
    # Up to 0.10, the scripted agent was a part of the release.
    program = next(Path(release).glob("corral/local/*/acp_scripted.py"), SCRIPTED_AGENT)
    agent = (sys.executable, str(program), str(reachable))
    with old.up("--bridge", "--acp", "--", *agent) as process:
        question = asyncio.run(leave_approval(old, base))
        process.kill()
    wait.until(lambda: not left_behind(str(base)), WAIT_S, "the release's processes to exit")
    # Since 0.5 a question has a file, so the next runner closes it. A late yes is then a job.
    is_recorded = any(Path(release).glob("corral/**/unanswered.py"))
    with new.up("--bridge"):
        if is_recorded:
            asyncio.run(until_jobs(base, 3, 3))
        asyncio.run(approve(new, question))
        replies = asyncio.run(final_replies(new, base, 4 if is_recorded else 3))
        assert new.say("--agent", "scout", "history").startswith("remember this | run deploy")
    assert replies["@scout remember this"] == ["echo: remember this"]
    assert replies["@scout queued"] == ["echo: queued"]
    # The agent that asked died with the release, so the approval runs nothing.
    assert not (reachable / "ran").exists()
    notice = "It was not approved." if is_recorded else NOTICES[Outcome.APPROVAL_EXPIRED]
    assert any(notice in text for text in chain(*replies.values()))


@pytest.mark.timeout(600)
@pytest.mark.parametrize("release", ["0.1", "0.2", NEWEST], indirect=True)  # 0.2 changed the rule
def test_edited_json_files_survive_the_upgrade(release, reachable):
    ready_to_start()
    base, old, new = open_shells(release, reachable)
    with old.up("--bridge"):
        pass
    runner = {"kind": "exec", "command": ["rev"]}
    edits = {
        "agents/config/scout/sources.json": lambda c: c["sources"]["a2a"].update(runner=runner),
        "agents/gateway/gateway.json": lambda c: c["agents"]["scout"].update(description="Mine."),
        "bridge.json": lambda c: c["agents"]["scout"].update(display_name="Mirror"),
        "synapse/homeserver.json": lambda c: c.update(max_upload_size="7M"),
    }
    edited = {name: json.loads((base / name).read_text()) for name in edits}
    for name, config in edited.items():
        edits[name](config)
        (base / name).write_text(json.dumps(config))
    keeps_edits = (base / ".bridge.json.generated").exists()  # 0.1 overwrote them at each start
    with new.up("--bridge"):
        assert new.say("--agent", "scout", "live") == ("evil" if keeps_edits else "LIVE")
    for name, config in edited.items():
        kept = base / (name if keeps_edits else f"{name}.old")
        assert json.loads(kept.read_text()) == config
