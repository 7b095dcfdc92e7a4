"""What an agent may do through `reply.sock`, with the daemon and its commands in this process."""

import asyncio
import base64

import pytest
from click.testing import CliRunner

from corral.core.cli import Output
from corral.core.control_socket import ControlServer, RemoteError, ask
from corral.cowboy.cli.post import post
from corral.cowboy.cli.reply import reply
from tests.contract.kit import AGENT, TIMEOUT_S, House, only_answer

pytestmark = pytest.mark.suite("quick")

SECRET = "correct-horse-battery"
ECHO = {"kind": "echo"}


@pytest.fixture
async def house(one_backend, monkeypatch):
    changes = {
        "echo": {"late_output": True, "late_per_hour_max": 2},
        "chat": {"runner": ECHO},
        "a2a": {"runner": {"kind": "tamq", "repo": "shop", "socket": "/nonexistent"}},
    }
    async with House(one_backend, only=tuple(changes), changes=changes) as made, made.inside():
        monkeypatch.setenv("COWBOY_RUNTIME_DIR", str(made.topology.runtime_dir))
        monkeypatch.setenv("COWBOY_CONFIG_DIR", str(made.topology.config_dir))
        yield made


async def run(command, *words, **variables):
    """Return the command's error, or nothing."""
    environment = {"API_KEY": SECRET, **variables}
    result = await asyncio.to_thread(
        CliRunner().invoke, command, words, obj=Output(), env=environment
    )
    return str(result.exception or "")


async def finish_turn(house, source):
    entry = await house.send(source, "hello", channel="room")
    return only_answer(await house.until_answered(source, [entry]), entry).turn_id


async def test_posts_are_redacted_deduplicated_and_limited(house, tmp_path):
    (tmp_path / "log").write_text(SECRET)
    words = ("--turn", await finish_turn(house, "echo"), "--attach", str(tmp_path / "log"), SECRET)
    for key in ("a", "a", "b"):
        assert await run(post, "--key", key, *words) == ""
    assert "limit of 2 posts" in await run(post, "--key", "c", *words)
    await house.until_status("echo", open=0)
    _, first, _ = await house.outbox("echo")
    assert first.content.startswith(b"[redacted]\n\n(`log` was not sent")
    assert first.fields[b"channel"] == b"room"


async def test_an_agent_cannot_control_the_daemon_or_write_where_nobody_asked(house):
    turn = await finish_turn(house, "chat")
    assert "does not accept posts" in await run(post, "--turn", turn, "hello")
    assert "by their own program" in await run(reply, turn, "hello")
    entry = await house.send("a2a", "hello")
    await house.until_status("a2a", open=1)
    assert "not handed to a session" in await run(reply, f"{AGENT}.a2a.1.{entry}", "hello")
    socket = house.topology.runtime_dir / AGENT / "reply.sock"
    await finish_turn(house, "echo")
    elsewhere = {"op": "post", "source": "echo", "channel": "other", "key": "a", "body": "aGk="}
    for request, reason in (
        (elsewhere, "no turn in that channel"),
        ({"op": "status"}, "no such command"),
    ):
        with pytest.raises(RemoteError, match=reason):
            await asyncio.to_thread(ask, socket, request, TIMEOUT_S)


async def test_a_live_sessions_reply_is_redacted(tmp_path):
    bodies = []

    async def accept(request):
        bodies.append(base64.b64decode(request["body"]))
        return {}

    folders = {"COWBOY_RUNTIME_DIR": str(tmp_path), "COWBOY_CONFIG_DIR": str(tmp_path)}
    async with ControlServer(tmp_path / AGENT / "reply.sock", {"reply": accept}):
        assert await run(reply, f"{AGENT}.a2a.1.1-0", SECRET, **folders) == ""
    assert bodies == [b"[redacted]"]
