"""A send is retried only if the card declares idempotency and the operator enables it."""

import pytest

from corral.bridge.ports import PossiblySent
from corral.core.wire.a2a import IDEMPOTENT_URI
from tests.contract.bridge.a2a.kit import AGENT, agents, submission, view
from tests.harness.a2a.peers import scripted_agent
from tests.harness.fault_proxy import Fault


@pytest.fixture(scope="module")
def peer():
    with scripted_agent("--idempotent", "3600") as running:
        yield running


@pytest.mark.suite("quick")
@pytest.mark.parametrize(("enabled", "kept_s"), [(True, 3600.0), (False, None)])
async def test_idempotency_needs_the_card_and_the_setting(peer, enabled, kept_s):
    async with agents(peer.url, idempotent=enabled) as client:
        card = await client.card(AGENT)
    assert card.idempotent_for_s == kept_s


@pytest.mark.suite("ci")
@pytest.mark.parametrize("version", ["1.0", "0.3"])
async def test_a_resent_message_returns_its_task(proxy, peer, version):
    message = submission("after 60 x")
    async with agents(proxy.url, idempotent=True, version=version) as client:
        lost = proxy.arm(message.message_id.encode(), Fault.DROP_ANSWER)
        assert isinstance(await client.send(message), PossiblySent)
        first = view(await client.send(message))
        assert view(await client.send(message)).task_id == first.task_id
    assert lost.hits == 1
    assert peer.starts(message.message_id) == 1
    assert (
        len([effect for effect in peer.effects if effect.get("message_id") == message.message_id])
        == 3
    )


@pytest.mark.parametrize("version", ["1.0", "0.3"])
@pytest.mark.parametrize("enabled", [True, False])
@pytest.mark.parametrize("header", [f"A2A-Extensions: {IDEMPOTENT_URI}", "Prefer: wait=1"])
async def test_headers_are_sent_only_when_idempotency_is_relied_on(proxy, version, enabled, header):
    async with agents(proxy.url, idempotent=enabled, version=version) as client:
        seen = proxy.arm(header.encode(), Fault.HOLD_ANSWER)
        proxy.release()
        view(await client.send(submission("echo")))
    assert seen.hits == (1 if enabled else 0)


async def test_a_killed_agent_still_deduplicates(tmp_path):
    """The scriptable agent keeps the contract across its own death, as the contract asks."""
    message = submission("after 60 x")
    task_ids, starts = set(), []
    for _ in range(2):
        with scripted_agent("--idempotent", "3600", folder=tmp_path) as peer:  # ends by SIGKILL
            async with agents(peer.url, idempotent=True) as client:
                task_ids.add(view(await client.send(message)).task_id)
            starts.append(peer.starts(message.message_id))
    assert len(task_ids) == 1
    assert starts == [1, 1]
