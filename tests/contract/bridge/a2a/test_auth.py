"""Bearer tokens are read from a file, reloaded, and never disclosed."""

import logging

import pytest

from corral.bridge.ports import AuthFailed, Card, Task
from tests.contract.bridge.a2a.kit import AGENT, agents, start_task, submission
from tests.harness.a2a.peers import scripted_agent
from tests.harness.fault_proxy import Fault

RIGHT, WRONG = "right-and-secret", "wrong-and-secret"


@pytest.fixture(scope="module")
def guarded(tmp_path_factory):
    token = tmp_path_factory.mktemp("guarded") / "token"
    token.write_text(RIGHT)
    with scripted_agent("--token-file", str(token)) as peer:
        yield peer


@pytest.mark.quick
async def test_401_is_not_a_missing_card(guarded, tmp_path):
    """One path is tried, and the answer says what is wrong."""
    async with agents(guarded.url) as client:
        assert await client.card(AGENT) == AuthFailed("a2a_http_401")
        assert await client.send(submission("echo")) == AuthFailed("a2a_http_401")
    token = tmp_path / "token"
    token.write_text(f"{RIGHT}\n")
    async with agents(guarded.url, token_file=token) as client:
        assert isinstance(await client.card(AGENT), Card)


@pytest.mark.quick
async def test_rotated_token_needs_no_restart(guarded, tmp_path, caplog):
    caplog.set_level(logging.DEBUG)
    token = tmp_path / "token"
    token.write_text(RIGHT)
    async with agents(guarded.url, token_file=token) as client:
        task = await start_task(client, "after 60 x")
        token.write_text(WRONG)
        assert await client.send(submission("echo")) == AuthFailed("a2a_http_401")
        assert await client.get(AGENT, task.task_id) == AuthFailed("a2a_http_401")
        assert await client.cancel(AGENT, task.task_id) == AuthFailed("a2a_http_401")
        assert await client.find(AGENT, task.context_id, "m") == AuthFailed("a2a_http_401")
        token.unlink()
        assert await client.send(submission("echo")) == AuthFailed("a2a_token_unreadable")
        token.write_text(RIGHT)
        assert isinstance(await client.send(submission("echo")), Task)
    assert "secret" not in caplog.text
    assert not any(entry.get("text") == "echo" for entry in guarded.effects[:1])


async def test_token_that_would_be_two_headers_is_not_sent(guarded, tmp_path):
    token = tmp_path / "token"
    token.write_bytes(b"a\r\nX-Evil: 1")
    async with agents(guarded.url, token_file=token) as client:
        assert await client.card(AGENT) == AuthFailed("a2a_token_unreadable")


async def test_the_user_header_is_escaped(client, peer):
    message = submission("echo", user="@ann:example.org\r\nX-Evil: 1")
    assert isinstance(await client.send(message), Task)
    [effect] = [entry for entry in peer.effects if entry.get("message_id") == message.message_id]
    assert effect["user"] == "@ann:example.org%0D%0AX-Evil:%201"


async def test_only_a_valid_traceparent_is_passed_on(proxied, proxy):
    valid = "00-" + "a" * 32 + "-" + "b" * 16 + "-01"
    rule = proxy.arm(f"traceparent: {valid}".encode(), Fault.HOLD_ANSWER)
    proxy.release()
    for traceparent in (valid, "00-a\r\nX-Evil: 1"):
        await start_task(proxied, "echo", traceparent=traceparent)
    assert rule.hits == 1
