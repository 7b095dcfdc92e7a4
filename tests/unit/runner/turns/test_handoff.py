"""A session moves between a terminal and a chat: for its owner only, and with one writer."""

import contextlib
import json
import os
import subprocess
from pathlib import Path

import pytest

from corral.core.errors import UsageError
from corral.core.wire.chats import Chat
from corral.core.wire.steering import STEER_ID
from corral.local.desk.resume import hold_lock
from corral.local.servers.wait import until_async
from corral.runner.handoff import switches
from corral.runner.handoff.commands import NO_OFFER
from corral.runner.protocol.messages import CHANNEL_BUSY, IN_TERMINAL
from corral.runner.sandbox.confinement import Sandbox, SandboxPlan
from tests.contract.agents import create_repository
from tests.harness.agents.lab import write, write_script
from tests.unit.runner.runner_host import WAIT_S
from tests.unit.runner.turns.conftest import STUB
from tests.unit.runner.turns.test_clones import COMMIT, run_script

CLAUDE = [*STUB, "claude-agent-acp"]
DESK_ID = "de5c0000"
DESK_FILE = f".claude/projects/shop/{DESK_ID}.jsonl"
DIRECT = {"chat": Chat("direct").encode().encode()}


async def start(runner, **settings):
    runner.has_desk = True
    write(runner.folder / DESK_FILE, "heron\n")
    (work := runner.folder / "shop").mkdir(exist_ok=True)
    await runner.start(**{"command": CLAUDE, "working_directory": str(work), **settings})


async def offer(runner, folder="shop", title="fix it"):
    paths = {"folder": runner.folder / folder, "root": runner.folder / ".claude"}
    request = {"person": "ada", "session_id": DESK_ID, "title": title, **paths}
    return (await runner.desk["offer"](request))["notice"]


@contextlib.asynccontextmanager
async def lock_chat(runner):
    """Yield the request with which `corral resume` asks for the session."""
    listed = await runner.desk["chats"]({})
    (chat,) = listed["chats"]
    with hold_lock(Path(listed["locks"], chat["key"])) as lock:
        yield {"key": chat["key"], "inode": os.fstat(lock).st_ino}


async def open_terminal(runner, request):
    """Return the file that the terminal's program writes."""

    async def ask():
        return (await runner.desk["lend"](request)).get("command")

    command = await until_async(ask, WAIT_S, "the session")
    return runner.folder / f".claude/projects/chat/{command[-1]}.jsonl"


def run_terminal(launch, typed):
    return subprocess.check_output(
        launch["command"], env=launch["environment"], input=typed.encode()
    )


async def test_only_its_person_accepts_an_offer_and_gets_a_fork_in_the_chats_mode(runner):
    await start(runner, modes=["yolo"], environment={"API_KEY": "hunter2hunter2"})
    question = await runner.run("otter\nrun make", **DIRECT)
    assert "“\\*use\\* [redacted]”" in await offer(runner, title="*use*\nhunter2hunter2")
    assert (await runner.prepare("!handoff accept", **DIRECT)).reason == CHANNEL_BUSY
    await runner.answer(question, "no", **DIRECT)
    for others in ({"session": "group"}, {"sender": b"bob", **DIRECT}, {"chat": None}):
        assert await runner.say("!handoff accept", **others) == NO_OFFER
    scheduled = Chat("direct", unprompted=True).encode().encode()
    assert "Nothing was changed" in await runner.say("!handoff accept", chat=scheduled)
    assert "now continues" in await runner.say("!handoff accept", **DIRECT)
    assert await runner.say("show history\nshow mode", **DIRECT) == "heron\nshow history\ndefault"
    assert (runner.folder / DESK_FILE).read_text() == "heron\n"
    assert await runner.say("!handoff", sender=b"bob", **DIRECT) == NO_OFFER
    await runner.say("!handoff back", **DIRECT)
    assert (await runner.say("show history", **DIRECT)).startswith("otter")


async def test_a_terminal_waits_for_the_turn_and_then_the_chat_waits_for_the_terminal(runner):
    await start(runner)
    question = await runner.run("run make")
    async with lock_chat(runner) as request:
        assert await runner.desk["lend"](request) == {"waits_for": "answer"}
        await runner.answer(question, "yes")
        file = await open_terminal(runner, request)
        assert not runner.table.leaders
        await start(runner)
        for text in ("hello", "/clear !usage", "!handoff back"):
            assert (await runner.prepare(text)).reason == IN_TERMINAL
        assert "no usage" in await runner.say("!usage")
        file.write_text("wren\n")
    assert await runner.say("show history\nshow mode") == "wren\nshow history\ndefault"
    assert file.read_text() == "wren\n"


async def test_only_the_owner_takes_it_back_and_the_terminal_then_changes_nothing(runner):
    await start(runner)
    await runner.say("hello")
    async with lock_chat(runner) as request:
        file = await open_terminal(runner, request)
        file.write_text("wren\n")
        assert "Only ada" in await runner.say("!takeback", sender=b"bob")
        assert (await runner.prepare("hello")).reason == IN_TERMINAL
        assert "Taken back" in await runner.say("!takeback", approval=STEER_ID)
        file.write_text("too late\n")
        assert (await runner.say("show history")).startswith("wren")
        with pytest.raises(UsageError, match="taken back"):
            await runner.desk["lend"](request)


async def test_a_private_home_gets_one_session_and_none_through_a_link(runner, tmp_path):
    home = tmp_path / "private"
    plan = SandboxPlan(home=home, user_home=tmp_path, workplaces=[tmp_path / "shop"])
    runner.sandbox = Sandbox(plan)
    for name in (f"{DESK_ID}/subagents/a.jsonl", "0ee50000.jsonl", "memory/notes.md"):
        write(tmp_path / ".claude/projects/shop" / name, "x")
    (link := home / ".claude/projects").parent.mkdir(parents=True)
    (home / "elsewhere").mkdir()
    link.symlink_to(home / "elsewhere")
    await start(runner, environment={"ANTHROPIC_API_KEY": "start" + "e" * 20})
    await offer(runner)
    assert "could not be copied" in await runner.say("!handoff accept", **DIRECT)
    assert not list(home.rglob("*.jsonl"))
    link.unlink()
    (link / "shop").mkdir(parents=True)
    (home / DESK_FILE).symlink_to(home / "elsewhere/leak")
    assert "now continues" in await runner.say("!handoff accept", **DIRECT)
    copied = {path.name for path in link.glob("shop/**/*") if path.is_file()}
    assert copied == {f"{DESK_ID}.jsonl", "a.jsonl"}
    assert not (home / "elsewhere/leak").exists()
    write(home / ".claude.json", {"theme": "light"})
    async with lock_chat(runner) as request:
        launch = await runner.desk["lend"](request)
    assert json.loads(
        run_terminal(launch, f"cat {tmp_path / DESK_FILE} ~/.claude.json; exit 0")
    ) == {
        "theme": "light",
        "hasCompletedOnboarding": True,
        "customApiKeyResponses": {"approved": ["e" * 20]},
    }


@pytest.mark.parametrize("name", ["cloned/src", '9 "Läden"', "shop/link"])
async def test_another_folder_is_refused_with_the_project_that_shares_it(runner, tmp_path, name):
    for folder in ("cloned/src", '9 "Läden"', "shop"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "shop/link").symlink_to(tmp_path / '9 "Läden"')
    await start(runner, projects={"cloned": {"path": str(tmp_path / "cloned")}})
    with pytest.raises(UsageError, match="not a folder that"):
        await offer(runner, name)
    missing = await runner.desk["check"]({"folder": tmp_path / name})
    project = {"path": missing["path"], "checkout": "shared"}
    await start(runner, projects={missing["project"]: project})
    assert name in await offer(runner, name)


async def test_a_subfolders_session_runs_in_the_agents_folder_unless_it_is_hidden(runner, tmp_path):
    (tmp_path / "shop/src/keys").mkdir(parents=True)
    await start(runner)
    await offer(runner, "shop/src")
    await runner.say("!handoff accept", **DIRECT)
    assert await runner.say("show cwd", **DIRECT) == str(tmp_path / "shop")
    hidden = [tmp_path / "shop/src"]
    runner.sandbox = Sandbox(SandboxPlan(home=tmp_path / "own", user_home=tmp_path, hidden=hidden))
    await start(runner)
    with pytest.raises(UsageError, match="not a folder that"):
        await offer(runner, "shop/src/keys")


@pytest.mark.suite("ci")
async def test_a_chat_says_so_if_a_terminals_branch_may_have_replaced_its_turns(runner):
    await start(runner)
    await runner.say("hello")
    (file,) = runner.folder.glob(".claude/projects/chat/*.jsonl")
    entries = [
        {"type": "assistant", "uuid": "own", "parentUuid": "first"},
        {"type": "assistant", "uuid": "desk", "parentUuid": "first", "entrypoint": "cli"},
    ]
    file.write_text("".join(f"{json.dumps(entry)}\n" for entry in entries))
    reply = await runner.say("show mode")  # the stub cannot fork at a message
    assert "may have forgotten" in reply
    assert reply.endswith("default")


async def test_another_accounts_session_fails_with_the_way_back(runner):
    await start(runner)
    # Codex's adapter puts its own words in place of the code `invalid_encrypted_content`.
    reworded = "It can't read earlier reasoning, which another provider or account encrypted."
    refusal = {"code": -32603, "message": reworded}
    assert "!handoff back" in repr(await runner.run(f"error {json.dumps(refusal)}"))


async def test_a_declined_or_expired_offer_is_gone(runner, clock):
    await start(runner)
    assert await offer(runner) == await runner.say("!handoff", **DIRECT)
    await runner.say("!handoff decline", **DIRECT)
    assert await runner.say("!handoff accept", **DIRECT) == NO_OFFER
    await offer(runner)
    clock.advance(switches.OFFER_LIFETIME_H * 3600 + 1)
    assert await runner.say("!handoff accept", **DIRECT) == NO_OFFER


@pytest.mark.suite("ci")
async def test_other_agents_and_old_adapters_are_refused(runner, tmp_path):
    await runner.start()
    assert "corral up" in await runner.say("!handoff accept", **DIRECT)
    await start(runner, command=STUB)
    assert "is neither" in await runner.say("!takeback")
    write_script(tmp_path / "bin/npx", "exit 1")
    await start(runner, command=["npx", "@agentclientprotocol/claude-agent-acp@0.49.0"])
    with pytest.raises(UsageError, match="too old"):
        await offer(runner)
    await start(runner, environment={"UNSTORED_FORKS": "1"})
    await runner.say("otter", **DIRECT)
    await offer(runner)
    assert "too old" in await runner.say("!handoff accept", **DIRECT)
    assert (await runner.say("show history", **DIRECT)).startswith("otter")


@pytest.mark.suite("ci")
async def test_a_clone_is_returned_to_and_is_safe_while_a_terminal_has_it(runner, tmp_path):
    projects = {"docs": create_repository(tmp_path / "docs", index="x")}
    await start(runner, projects=projects, default_project="docs", checkouts_max=1)
    clone = (await runner.say("show cwd", **DIRECT)).split()[-1]
    for _ in range(2):
        await offer(runner)
        await runner.say("!handoff accept", **DIRECT)
    assert await runner.say("show cwd", **DIRECT) == str(tmp_path / "shop")
    assert "began here (project docs)" in await runner.say("!handoff back 2", **DIRECT)
    assert await runner.say("show cwd", **DIRECT) == clone
    async with lock_chat(runner) as request:
        await open_terminal(runner, request)
        assert (await runner.run("hello", session="other")).outcome == "start_failed"
        assert Path(clone).is_dir()


async def test_a_worktree_is_refused_unless_the_agent_starts_in_it(runner, tmp_path):
    tree = "shop/.claude/worktrees/fix"
    run_script(f"git init -q shop; cd shop; {COMMIT}; git worktree add -q ../{tree}", tmp_path)
    await start(runner)
    with pytest.raises(UsageError, match=r"git worktree .*fix, but scout would work on other"):
        await offer(runner, f"{tree}/src")
    await start(runner, projects={"fix": {"path": str(tmp_path / tree), "checkout": "shared"}})
    assert "Your terminal offers" in await offer(runner, tree)


@pytest.mark.suite("ci")
async def test_a_chat_moves_between_its_clone_and_the_newly_shared_original(runner, tmp_path):
    project = create_repository(tmp_path / "docs", index="x")
    await start(runner, projects={"docs": project})
    clone = (await runner.say("!project docs show cwd", **DIRECT)).split()[-1]
    await start(runner, projects={"docs": project | {"checkout": "shared"}})
    await offer(runner, "docs")
    for word, folder in (("accept", project["path"]), ("back", clone), ("back", project["path"])):
        await runner.say(f"!handoff {word}", **DIRECT)
        assert await runner.say("show cwd", **DIRECT) == folder


async def test_a_terminal_gets_no_conversation_whose_limits_are_damaged(runner):
    await start(runner)
    await runner.say("hello", **DIRECT)
    (chat,) = runner.channels.glob("*.chat")
    chat.with_suffix(".issue").write_text('{"number": 3')
    async with lock_chat(runner) as request:
        with pytest.raises(UsageError, match="issue is damaged"):
            await runner.desk["lend"](request)
