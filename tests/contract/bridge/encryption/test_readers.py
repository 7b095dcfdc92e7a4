"""An asker can read the reply, or the job says that they cannot. Real Synapse and matrix-nio."""

import contextlib
import secrets

import pytest
import pytest_asyncio
import vodozemac

from corral.bridge.domain import Reason
from corral.bridge.matrix.messages import NOTICES, PLACEHOLDER
from corral.core.errors import ConfigError
from corral.local.stack.bridge import BridgeStack
from tests.harness.bridge.encrypted_stack import GHOST, encrypted_stack, second_device, secret_text
from tests.harness.bridge.nio_person import ok

pytestmark = pytest.mark.asyncio(loop_scope="module")

OUTCOME = (
    "SELECT state || ' ' || reason FROM bridge_delegations"
    " WHERE event_id = $1 AND terminal_at IS NOT NULL"
)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def stack():
    async with encrypted_stack(encryption_key_wait_s=3_600) as running:
        yield running


@pytest_asyncio.fixture(loop_scope="module")
async def alice(stack):
    async with stack.member("alice") as person:
        yield person


async def start_slow_task(person):
    room, text = await person.encrypted_room(), secret_text()
    asked = await person.say(room, f"slow 999 {text}")
    await person.sees(room, GHOST, PLACEHOLDER)
    return room, asked, text


async def sign_out_before_the_reply(stack, person):
    room, asked, text = await start_slow_task(person)
    ok(await person.client.logout())
    stack.agent.finish()
    query = "SELECT error_code = 'asker_has_no_device' FROM bridge_delegations WHERE event_id = $1"
    await stack.until(query, asked)
    return room, asked, text


async def test_a_reply_waits_for_its_asker_to_sign_in_again(stack, alice):
    room, asked, text = await sign_out_before_the_reply(stack, alice)
    async with second_device(stack, alice) as phone:
        assert "m.new_content" not in (await phone.sees(room, GHOST, text))["content"]
    assert await stack.until(OUTCOME, asked) == "delivered answered"


async def test_past_the_wait_the_job_is_dead_and_the_next_device_gets_the_key(stack, alice):
    room, asked, _ = await sign_out_before_the_reply(stack, alice)
    age = "UPDATE bridge_delegations SET reply_pending_at = '2020-01-01' WHERE event_id = $1"
    await stack.value(age, asked)
    assert await stack.until(OUTCOME, asked) == "dead reply_unreadable"
    async with second_device(stack, alice) as phone:
        reply = (await phone.ciphertexts(room))[-1]
        await phone.until(lambda: phone.can_decrypt(reply), "the room key")


async def test_a_device_that_signs_in_during_a_task_gets_the_reply_as_a_new_message(stack, alice):
    room, _, text = await start_slow_task(alice)
    async with second_device(stack, alice) as phone:
        stack.agent.finish()
        assert "m.new_content" not in (await phone.sees(room, GHOST, text))["content"]


async def send_withheld(stack, person, room):
    session = vodozemac.GroupSession()
    names = {"algorithm": "m.megolm.v1.aes-sha2", "session_id": session.session_id}
    withheld = {GHOST: {await stack.device(): names | {"room_id": room, "code": "m.unverified"}}}
    async with person.raw() as raw:
        path = f"/sendToDevice/m.room_key.withheld/{secrets.token_hex(4)}"
        await raw.call("PUT", path, {"messages": withheld})
        content = names | {"ciphertext": session.encrypt(b"{}").to_base64()}
        return await raw.send(room, content, "m.room.encrypted")


async def test_a_withheld_key_gets_a_notice_at_once_but_not_for_chatter(stack, alice):
    async with stack.member("bob") as bob:
        direct, group = await bob.encrypted_room(), await alice.encrypted_room(bob)
        assert await stack.outcome(await send_withheld(stack, bob, group)) == "withheld"
        await send_withheld(stack, bob, direct)
        await bob.sees(direct, GHOST, NOTICES[Reason.KEY_WITHHELD])
        await alice.ask(group)
        await stack.idle()
        assert len(await alice.ciphertexts(group)) == 1


async def test_a_lost_key_file_is_not_replaced(stack):
    saved = stack.key_file.rename(stack.base / "saved")
    with contextlib.ExitStack() as cleanup:
        cleanup.callback(saved.rename, stack.key_file)
        with pytest.raises(ConfigError, match=r"encryption key .* is missing"):
            BridgeStack(stack.options)
        assert not stack.key_file.exists()
