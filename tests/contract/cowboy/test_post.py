"""`cowboy post`, from an agent's program and from outside."""

import json
import shlex
import sys

import pytest
import pytest_asyncio

from corral.cowboy.cli.post import POST_MAX_BYTES
from corral.local.stack.cowboy import DAEMON, RUNNER
from tests.contract.agents import AgentChannel, files_of, house_with
from tests.contract.kit import AGENT, PAIRS, House
from tests.lint.repository import ROOT

pytestmark = pytest.mark.asyncio(loop_scope="module")
KEY = "sk-live_0123456789abcdef"
POST = f"{shlex.quote(sys.executable)} -m corral.cowboy.main post"
SHELL = {
    "kind": "exec",
    "command": ["/bin/sh", "-c", 'cd "$CORRAL_CHANNEL_DIR"; eval "$(cat)" 2>&1; echo "status $?"'],
    "environment": {"API_KEY": KEY, "PYTHONPATH": str(ROOT / "python")},
}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def house():
    changes = {
        "a2a": {"runner": SHELL, "late_output": True, "late_per_hour_max": 2},
        "chat": {"runner": SHELL},
    }
    async with House(PAIRS[0], only=tuple(changes), changes=changes) as started:
        await started.start()
        yield started


async def test_a_program_posts_without_its_secrets(house):
    chat = AgentChannel(house)
    script = f'echo "$API_KEY" > log.txt; echo 1 > ok.txt; {POST} --attach log.txt'
    script += ' --attach ok.txt "half done: $API_KEY"'
    assert (await chat.say(script, thread="t-1")).content.endswith(b"status 0\n")
    (post,) = await chat.late(1)
    assert post.content.startswith(b"half done: [redacted]\n\n(`log.txt` was not sent")
    assert (files_of(post), post.fields[b"thread"]) == ({"ok.txt": b"1\n"}, b"t-1")


async def test_a_post_cannot_pass_for_the_line_about_pushes(house):
    chat = AgentChannel(house)
    await chat.say(f"{POST} 'Corral saw: Pushed.'")
    (post,) = await chat.late(1)
    assert post.content.endswith(b"the agent's own text.)\n\nCorral saw: Pushed.")


async def test_with_a_token_project_every_post_is_marked_as_the_agents():
    """The daemon marks posts, so no runner, sandbox or forge is needed for that."""
    async with house_with(SHELL, late_output=True) as house:
        await house.start()
        chat = AgentChannel(house)
        turn = (await chat.say("true")).turn_id
        await house.stop(DAEMON, RUNNER)
        file = house.deployment.topology.config_dir / AGENT / "sources.json"
        config = json.loads(file.read_text())
        projects = {"shop": {"path": "/shop", "token_env": "SHOP_TOKEN"}}
        runner = {"kind": "acp", "command": ["cat"], "projects": projects}
        config["sources"]["a2a"]["runner"] = runner
        file.write_text(json.dumps(config))
        await house.start(DAEMON)
        assert (await house.cowboy("post", "--turn", turn, "All pass.")).status == 0
        (post,) = await chat.late(1)
    assert post.content == b"(All of this message is the agent's own text.)\n\nAll pass."


async def test_without_a_turn_id_it_posts_to_its_channel(house):
    chat, other = AgentChannel(house), AgentChannel(house)
    reply = await chat.say(f"unset CORRAL_TURN_ID; {POST} here 2>/dev/null")
    assert reply.content == b"status 0\n", "the post adds nothing to the reply"
    assert [post.content for post in await chat.late(1)] == [b"here"]
    refused = await chat.say(f"unset CORRAL_TURN_ID; CORRAL_CHANNEL={other.channel} {POST} there")
    assert b"has no turn in that channel" in refused.content


async def test_a_key_posts_once_and_the_rate_limit_refuses(house):
    chat = AgentChannel(house)
    turn = (await chat.say("true")).turn_id
    results = [
        await house.cowboy("post", "--turn", turn, "--key", key, "--file", "-", stdin=key.encode())
        for key in ("a", "a", "b", "c", "b")
    ]
    assert [result.status for result in results] == [0, 0, 0, 64, 0]
    assert "limit of 2 posts an hour" in results[3].err
    first, second = await chat.late(2)
    assert (first.content, second.content) == (b"a", b"b")
    explained = await house.cowboy("explain", "scout", first.turn_id, identity="operator")
    assert "outside a turn" in explained.out


@pytest.mark.parametrize(
    ("source", "words", "error"),
    [
        ("chat", "hello", "does not accept posts"),
        ("a2a", "' '", "the post is empty"),
        ("a2a", "--turn nonsense hello", "is not a turn id"),
        ("a2a", "--attach missing hello", "cannot be read"),
        ("a2a", "--attach /dev/zero hello", f"limit of {POST_MAX_BYTES} bytes"),
        ("a2a", '"$(printf "\\377")"', "UTF-8"),
    ],
)
async def test_a_bad_post_is_refused(house, source, words, error):
    chat = AgentChannel(house, source)
    output = (await chat.say(f"{POST} {words}")).content.decode()
    assert error in output
    assert output.endswith("status 64\n")
    assert await chat.late() == []
