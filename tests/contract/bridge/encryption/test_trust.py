"""`encryption_cross_signed_only`: which devices may talk to an agent, on a real Synapse."""

import pytest
import pytest_asyncio
from vodozemac import Account

from corral.bridge.domain import Reason
from corral.bridge.encryption.protocol import Identity
from corral.bridge.matrix.messages import NOTICES
from tests.harness.bridge.encrypted_stack import GHOST, encrypted_stack, second_device, secret_text
from tests.harness.bridge.nio_person import PASSWORD

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def stack():
    async with encrypted_stack(encryption_cross_signed_only=True) as running:
        yield running


async def cross_sign(person):
    """Give the person a new identity that signs this device. matrix-nio cannot."""
    identity = Identity(person.user_id, "", Account(), Account(), Account())
    user, device_id = person.user_id, person.client.device_id
    auth = {"type": "m.login.password", "user": user, "password": PASSWORD}
    async with person.raw() as raw:
        keys = identity.cross_signing_keys() | {"auth": auth}
        await raw.call("POST", "/keys/device_signing/upload", keys)
        listed = await raw.call("POST", "/keys/query", {"device_keys": {user: []}})
        signed = identity._sign(listed["device_keys"][user][device_id], identity.self_signing)
        await raw.call("POST", "/keys/signatures/upload", {user: {device_id: signed}})


async def test_only_a_verified_device_asks_and_reads(stack):
    async with stack.member("alice") as alice:
        await cross_sign(alice)
        room, text = await alice.encrypted_room(), secret_text()
        async with second_device(stack, alice) as stolen, stolen.raw() as raw:
            await stolen.say(room, text)
            await alice.sees(room, GHOST, NOTICES[Reason.DEVICE_UNVERIFIED])
            await raw.send(room, {"msgtype": "m.text", "body": text})
            await alice.sees(room, GHOST, NOTICES[Reason.UNENCRYPTED])
            await alice.ask(room)
            inbox = await raw.call("GET", "/sync")
            await stolen.sync(0)
            assert not any(map(stolen.can_decrypt, await alice.ciphertexts(room)))
    assert [
        event["content"]["code"]
        for event in inbox["to_device"]["events"]
        if "code" in event["content"]
    ] == ["m.unverified"]
    assert stack.agent.starts(text) == 0


@pytest.mark.parametrize("command", ["!schedule in 1h run it", "!new", "!status", "!retry"])
async def test_an_unverified_device_runs_no_command(stack, command):
    async with stack.member("alice") as alice:
        await cross_sign(alice)
        room = await alice.encrypted_room()
        async with second_device(stack, alice) as stolen:
            await stolen.say(room, command)
            await alice.sees(room, GHOST, NOTICES[Reason.DEVICE_UNVERIFIED])
    assert await stack.value("SELECT count(*) FROM bridge_schedules") == 0


async def test_a_changed_identity_is_refused_until_the_operator_accepts_it(stack):
    async with stack.member("alice") as alice:
        await cross_sign(alice)
        room, text = await alice.encrypted_room(), secret_text()
        await alice.ask(room)
        await cross_sign(alice)
        asked = await alice.say(room, text)
        query = "SELECT reason FROM bridge_delegations WHERE event_id = $1"
        assert await stack.until(query, asked) == "identity_changed"
        assert f"the keys of {alice.user_id} changed" in (await stack.run("bridge", "doctor"))[1]
        assert (await stack.run("bridge", "trust-identity", alice.user_id))[0] == 0
        await alice.ask(room)
    assert stack.agent.starts(text) == 0
