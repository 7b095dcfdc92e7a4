"""At Claude's limit, Codex does the waiting issues of a real Gitea, whatever is killed."""

import contextlib
import json
import os
import shlex
import time

import pytest

from corral.bridge import crashpoints as points
from corral.core import crashpoints
from corral.local.servers.matrix_client import Person
from tests.agents.test_backlog import ask
from tests.agents.test_forge import TRAP, gitea, read_post, shop
from tests.agents.test_isolation import KEY, lab, list_options
from tests.agents.test_overnight import WAIT_S, Night, allow_steps, kill_everything
from tests.agents.test_private_home import run_script
from tests.contract.agents import lines
from tests.contract.conftest import reachable
from tests.contract.local.test_account import BOT, alice, bot, server
from tests.harness.agents.lab import write
from tests.harness.bridge.account_stack import ALICE, BOT_PASSWORD
from tests.harness.bridge.nio_person import ok

__all__ = ["alice", "bot", "gitea", "lab", "reachable", "server", "shop"]
pytestmark = [pytest.mark.skipif(os.geteuid() != 0, reason="needs root"), pytest.mark.timeout(1200)]
CODY = "@cody:corral.test"
MOVED, LATER = (1, 2), 3
BRIDGE = f"""[bridge]
homeserver_url = "http://127.0.0.1:8008"
allowed_senders = ["{ALICE}"]
"""
AGENT = """
[agents.{name}]
preset = "{preset}"
account = "{account}"
account_password_file = "~/password"
isolate = true
mode = "{mode}"
auto_continue = true
env_files = ["~/{name}.env", "~/token"]
sandbox_readable = ["{authority}"]
default_project = "{project}"
projects.{project} = {{ path = "~/src/shop", forge = "gitea", token_env = "GH_TOKEN" }}
"""


def configure(lab):
    """Cody has another name for the project, and each agent has only its own key."""
    list_options(lab, "CLAUDE_CODE_OAUTH_TOKEN")
    keys = (lab.home / "keys").read_text()
    write(lab.home / "scout.env", f"{keys}CLAUDE_CODE_MAX_RETRIES=1\n")
    write(
        lab.home / "cody.env",
        keys.replace(f"CLAUDE_CODE_OAUTH_TOKEN={KEY}", f"OPENAI_API_KEY={KEY}"),
    )
    common = {"authority": lab.root / "tls/ca.crt"}
    scout = AGENT.format(
        name="scout", preset="claude", account=BOT, project="shop", mode="auto", **common
    )
    cody = AGENT.format(
        name="cody", preset="codex", account=CODY, project="store", mode="agent", **common
    )
    settings = shlex.quote(f'{BRIDGE}{scout}issue_fallback = "cody"\n{cody}')
    run_script(lab, f"mkdir -m 700 ~/up; echo {settings} >~/up/corral.toml")


async def accept_chats(alice):
    """Return the direct chat with each account."""
    invited = alice.client.invited_rooms
    await alice.until(lambda: len(invited) == 2, "both invitations", WAIT_S)
    rooms = {room.inviter: room_id for room_id, room in invited.items()}
    for account, room_id in rooms.items():
        ok(await alice.client.join(room_id))
        await alice.sees(room_id, account, "Hi, I am")
    return rooms


async def test_a_limit_moves_the_waiting_tasks_and_a_kill_doubles_none(lab, shop, server, alice):
    def list_codys_posts():
        return Night(alice, rooms[CODY], shop.base, CODY).list_posts()

    def show_state():
        paths = [*shop.base.glob("logs/*"), lab.root / "model/requests.jsonl"]
        logs = [f"\n{path.name}: {path.read_text()[-3000:]}" for path in paths if path.is_file()]
        print(night.list_posts(), list_codys_posts(), *logs)  # noqa: T201  shown if the test fails

    async with Person(server.url, "cody") as cody:
        await cody.register(BOT_PASSWORD)
    write(lab.root / "model/task", "REVIEW{{allow}}")
    for number in (*MOVED, LATER):
        shop.forge.add_issue(f"Part {number}", "The shop needs it.", "owner")
        steps = [f"RUN{{{{./step {step} {number}}}}} ESCALATE" for step in ("read", "close")]
        script = " NEXT ".join(steps) + " THEN{{Done.}} REVIEW{{allow}} RESUME"
        write(lab.root / f"model/issue-{number}", script)
    shop.extend_module(crashpoints, TRAP.format(folder=lab.home))
    shop.shorten_waits()  # a summary waits for its pull requests to be read
    configure(lab)
    limit = lab.root / "model/anthropic-limit"
    traps = [lab.home / point for point in (points.ISSUE_MOVE_WRITTEN, points.ISSUE_MOVED)]

    with contextlib.ExitStack() as stack:
        up = stack.enter_context(shop.shell.up(f"--dir={shop.base}"))
        allow_steps(shop.shell, shop.base, "--agent=scout")
        rooms = await accept_chats(alice)
        night = Night(alice, rooms[BOT], shop.base)
        stack.callback(show_state)
        await ask(night, "!model haiku", "The model is now")
        write(limit, str(int(time.time()) + 3600))
        for trap in traps:
            trap.touch()
        assert "Model: `Haiku" in await ask(night, "!issue 1 2", "Taken")
        for trap in traps:
            await alice.until(lambda trap=trap: not trap.exists(), trap.name, WAIT_S)
            kill_everything(up.pid)
            up = stack.enter_context(shop.shell.up(f"--dir={shop.base}"))
        summary = "Summary for `store`: 2 issues"  # the fallback's project
        await alice.until(lambda: summary in str(night.list_posts()), summary, 2 * WAIT_S)

        limit.unlink()
        await alice.say(night.room, f"!issue {LATER}")
        assert "(Model: Haiku" in await read_post(night, "Done.")

    assert sorted(pull["title"] for pull in shop.list_pulls()) == ["Fix 1", "Fix 2", "Fix 3"]
    (notice,) = (post for post in night.list_posts() if "go to cody" in post)
    assert "in your direct chat with it" in notice
    results = [post for post in list_codys_posts() if "Done." in post]
    assert sorted(post.partition(":")[0] for post in results) == ["Issue 1", "Issue 2"]
    assert all("(Model: " in post and "Haiku" not in post for post in results)
    requests = [json.loads(line) for line in lines(lab.root / "model/requests.jsonl")]
    models = {one["model"] for one in requests if one["role"] != "housekeeping"}
    (of_claude,) = (model for model in models if "claude" in model)
    assert "haiku" in of_claude
