"""Key sharing, event authentication and recovery, with a real Synapse and real clients."""

import asyncio
import json
import secrets
from pathlib import Path

import pytest
import pytest_asyncio
import vodozemac
from mautrix.api import Method
from nio.crypto import SessionStore

from corral.bridge.domain import Reason
from corral.bridge.encryption.service import key_clients
from corral.bridge.intake.parsing import events
from corral.bridge.matrix.api import Api, HomeserverError
from corral.bridge.matrix.messages import NOTICES, PLACEHOLDER
from corral.local.servers import wait
from corral.local.servers.ports import free_port
from corral.local.servers.supervisor import Service
from corral.local.stack.bridge import BRIDGE
from tests.harness.bridge.encrypted_stack import (
    GHOST,
    TIMEOUT_S,
    encrypted_stack,
    encryption_on,
    second_device,
    secret_text,
)
from tests.harness.bridge.js_person import install_script
from tests.harness.bridge.nio_person import ok

pytestmark = pytest.mark.asyncio(loop_scope="module")

UNDECRYPTABLE = NOTICES[Reason.UNDECRYPTABLE]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def stack():
    async with encrypted_stack(encryption_key_wait_s=4) as made:
        yield made


@pytest_asyncio.fixture(loop_scope="module")
async def alice(stack):
    async with stack.member("alice") as person:
        yield person


async def sessions(person, room):
    return [one["content"]["session_id"] for one in await person.ciphertexts(room)]


async def ciphertext_of(person, room, event):
    return next(
        one for one in await person.ciphertexts(room) if one["event_id"] == event["event_id"]
    )


async def send_raw(person, room, content):
    async with person.raw() as raw:
        return await raw.send(room, content, "m.room.encrypted", secrets.token_hex(4))


async def sees_device(person, device_id):
    def known():
        return [one.id for one in person.client.device_store.active_user_devices(GHOST)]

    await person.until(lambda: known() == [device_id], "the ghost's new device")


async def test_matrix_js_sdk_that_trusts_only_signed_devices(stack, tmp_path):
    source = Path(__file__).with_name("strict_client.mjs")
    script = await asyncio.to_thread(install_script, source, tmp_path)
    node = await asyncio.create_subprocess_exec(
        "node", script, stack.homeserver.url, GHOST, stdout=asyncio.subprocess.PIPE
    )
    output, _ = await node.communicate()
    assert node.returncode == 0
    seen = {"text": "confidential hello", "file": "cba", "shield": 0}
    assert json.loads(output) == {"direct": seen, "group": seen}


# ---- recipients -----------------------------------------------------------------------------


async def test_a_member_reads_only_replies_from_their_time_in_the_room(stack, alice):
    async with stack.member("bob") as bob:
        room = await alice.encrypted_room()
        before = await alice.ask(room)
        ok(await alice.client.room_invite(room, bob.user_id))
        ok(await bob.client.join(room))
        during = await alice.ask(room)
        ok(await bob.client.room_leave(room))
        after = await alice.ask(room)
        await bob.sync(0)
        replies = [await ciphertext_of(alice, room, one) for one in (before, during, after)]
        assert list(map(bob.can_decrypt, replies)) == [False, True, False]


@pytest.mark.parametrize(("history", "readable"), [("shared", True), ("joined", False)])
async def test_an_invited_person_reads_replies_if_the_history_is_visible(
    stack, alice, history, readable
):
    async with stack.member("bob") as bob:
        room, visibility = await alice.encrypted_room(), {"history_visibility": history}
        ok(await alice.client.room_put_state(room, "m.room.history_visibility", visibility))
        ok(await alice.client.room_invite(room, bob.user_id))
        invited = await alice.ask(room)
        ok(await bob.client.room_leave(room))
        declined = await alice.ask(room)
        await bob.sync(0)
        replies = [await ciphertext_of(alice, room, one) for one in (invited, declined)]
        assert list(map(bob.can_decrypt, replies)) == [readable, False]


@pytest.mark.parametrize("stays", [True, False])
async def test_an_asker_who_has_not_followed_an_upgrade_reads_only_their_reply(stack, alice, stays):
    async with stack.member("bob") as bob, alice.raw() as raw:
        old, text = await alice.encrypted_room(bob), secret_text()
        ok(await alice.client.room_put_state(old, "m.room.join_rules", {"join_rule": "public"}))
        await bob.say(old, f"slow 999 {text}", mention=[GHOST])
        await bob.sees(old, GHOST, PLACEHOLDER)
        upgraded = await raw.call("POST", f"/rooms/{old}/upgrade", {"new_version": "11"})
        new = upgraded["replacement_room"]
        await stack.until("SELECT true FROM bridge_delegations WHERE moved_to = $1", new)
        if not stays:
            ok(await bob.client.room_leave(old))
        stack.agent.finish()
        moved = await alice.sees(new, GHOST, text)
        later = await alice.ask(new)
        await bob.sync(0)
        replies = [await ciphertext_of(alice, new, one) for one in (moved, later)]
        assert list(map(bob.can_decrypt, replies)) == [stays, False]


async def test_a_device_without_one_time_keys_gets_the_room_key_later(stack, alice):
    async with stack.member("bob") as bob, alice.raw() as raw:
        room = await alice.encrypted_room(bob, rotation_period_msgs=1)
        claim = {"one_time_keys": {bob.user_id: {bob.client.device_id: "signed_curve25519"}}}
        while (await raw.call("POST", "/keys/claim", claim))["one_time_keys"].get(bob.user_id):
            pass
        replies = [await ciphertext_of(alice, room, await alice.ask(room)) for _ in range(2)]
        bob.client.olm.uploaded_key_count = 0  # matrix-nio overlooks a count of zero
        await bob.until(lambda: all(map(bob.can_decrypt, replies)), "both room keys")


async def test_a_new_device_asks_and_both_devices_read_the_reply(stack, alice):
    room = await alice.encrypted_room()
    await alice.ask(room)
    async with second_device(stack, alice) as phone:
        await alice.sees(room, GHOST, (await phone.ask(room))["content"]["body"])


async def test_a_device_that_logged_out_cannot_read_later_replies(stack, alice):
    room = await alice.encrypted_room()
    async with second_device(stack, alice) as phone:
        during = await alice.ask(room)
        await phone.sync(0)
        ok(await phone.client.logout())
        after = await alice.ask(room)
        replies = [await ciphertext_of(alice, room, one) for one in (during, after)]
        assert list(map(phone.can_decrypt, replies)) == [True, False]


@pytest.mark.parametrize(
    ("settings", "distinct"),
    [
        ({"rotation_period_msgs": 2}, 2),
        ({"rotation_period_ms": 1}, 3),
        ({"rotation_period_msgs": 0}, 1),
    ],
)
async def test_rotation_follows_the_room_settings(stack, alice, settings, distinct):
    room = await alice.encrypted_room(**settings)
    for _ in range(3):
        await alice.ask(room)
        await stack.idle()
    assert len(set(await sessions(alice, room))) == distinct


async def test_a_room_that_turns_encryption_on_gets_the_pending_reply_encrypted(stack, alice):
    room, text = await alice.room(GHOST), secret_text()
    async with stack.down():
        await alice.say(room, text)
        ok(
            await alice.client.room_put_state(
                room, "m.room.encryption", {"algorithm": "m.megolm.v1.aes-sha2"}
            )
        )
    assert await ciphertext_of(alice, room, await alice.sees(room, GHOST, text))


async def test_an_unencrypted_room_stays_unencrypted(alice):
    room = await alice.room(GHOST)
    reply = await alice.ask(room)
    async with alice.raw() as raw:
        assert reply["content"] in [one["content"] for one in await raw.history(room)]


async def test_a_long_edit_fits_once_encrypted(alice):
    room = await alice.encrypted_room()
    await alice.say(room, "slow 3 " + "**<b>** & " * 4_000 + "the-end")
    await alice.sees(room, GHOST, "the-end")
    assert len(await alice.ciphertexts(room)) > 2


async def test_a_quoted_message_reaches_the_agent_decrypted(stack, alice):
    async with stack.member("bob") as bob:
        room, text = await alice.encrypted_room(bob), secret_text()
        await alice.say(room, "explain", mention=[GHOST], reply_to=await bob.say(room, text))
        reply = await alice.sees(room, GHOST, text)
        await alice.say(room, "no mention here", reply_to=reply["event_id"])
        await alice.sees(room, GHOST, "no mention here")


async def test_an_edit_adds_the_mention_to_a_message_from_before_the_invitation(alice):
    room, text = await alice.room(initial_state=encryption_on()), secret_text()
    await alice.membership(room, alice.user_id, "join")
    original = await alice.say(room, text)
    ok(await alice.client.room_invite(room, GHOST))
    await alice.membership(room, GHOST, "join")
    edit = {
        "m.new_content": {"msgtype": "m.text", "body": f"@echo {text}"},
        "m.relates_to": {"rel_type": "m.replace", "event_id": original},
    }
    await alice.say(room, f"* @echo {text}", **edit)
    assert await alice.sees(room, GHOST, text) in alice.replies(room, original)


# ---- incoming events ------------------------------------------------------------------------


async def test_the_ledger_keeps_no_digest_of_decrypted_text(stack, alice):
    async with stack.member("bob") as bob:
        room = await alice.encrypted_room(bob)
        said = await alice.say(room, "yes")
    assert await stack.outcome(said) == "admitted"
    await alice.sync(0)
    [guess] = events.digest_events(
        [one | {"room_id": room} for one in alice.messages(room, alice.user_id)]
    )
    query = "SELECT string_agg(t::text, '') FROM bridge_appservice_transactions AS t"
    assert guess.event_id == said
    assert guess.digest.hex() not in await stack.value(query)


async def test_a_replayed_ciphertext_starts_nothing(stack, alice):
    async with stack.member("bob") as bob, alice.raw() as raw:
        room = await alice.encrypted_room(bob)
        text = (await alice.ask(room))["content"]["body"]
        original = (await raw.history(room))[0]["content"]
        async with stack.down():
            copies = [await send_raw(person, room, original) for person in (alice, bob)]
    assert [await stack.outcome(copy) for copy in copies] == ["replayed"] * 2
    await alice.ask(room)
    assert stack.agent.starts(text) == 1
    status, output = await stack.run("overview", "trace", copies[0])
    assert status != 0
    assert "repeats an earlier ciphertext" in output


async def test_missing_keys_give_one_notice_and_the_room_goes_on(stack, alice):
    room, session = await alice.encrypted_room(), vodozemac.GroupSession()
    content = {"algorithm": "m.megolm.v1.aes-sha2", "session_id": session.session_id}
    for ciphertext in (session.encrypt(b"{}").to_base64(), "not base64 \0", 5):
        await send_raw(alice, room, content | {"ciphertext": ciphertext})
    text = (await alice.ask(room))["content"]["body"]
    await stack.idle()
    await alice.sync(0)
    bodies = [one["content"]["body"] for one in alice.messages(room, GHOST)]
    assert sorted(bodies) == sorted([UNDECRYPTABLE, text])
    _, output = await stack.run("bridge", "doctor")
    assert "[events_undecryptable]" in output
    assert "is cross-signed" in output


async def test_a_key_from_a_deleted_device_without_attached_keys_is_refused(stack, alice):
    room, text = await alice.encrypted_room(), secret_text()
    async with second_device(stack, alice) as phone, stack.down():
        await phone.say(room, text)
        ok(await phone.client.logout())
    await alice.sees(room, GHOST, UNDECRYPTABLE)
    assert "unknown_device" in stack.log()
    assert stack.agent.starts(text) == 0


# ---- upkeep and recovery --------------------------------------------------------------------


async def test_one_time_keys_are_refilled_and_the_fallback_key_works(stack, alice):
    room, device = await alice.encrypted_room(), await stack.device()

    async def gets_one_time_key():
        claim = {"one_time_keys": {GHOST: {device: "signed_curve25519"}}}
        return "fallback" not in str(await raw.call("POST", "/keys/claim", claim))

    async with alice.raw() as raw:
        while await gets_one_time_key():
            pass
        await alice.ask(room)
        await wait.until_async(gets_one_time_key, TIMEOUT_S, "new one-time keys")


async def test_a_broken_olm_session_is_replaced(stack, alice):
    room = await alice.encrypted_room()
    await alice.ask(room)
    await stack.value("DELETE FROM bridge_olm_sessions WHERE peer = $1", alice.user_id)
    alice.client.invalidate_outbound_session(room)
    await alice.say(room, secret_text())
    await alice.sees(room, GHOST, UNDECRYPTABLE)
    assert "replaced a broken Olm session" in stack.log()
    alice.client.invalidate_outbound_session(room)
    await alice.ask(room)


async def test_a_client_that_lost_its_olm_sessions_gets_a_new_room_key(alice):
    room = await alice.encrypted_room()
    await alice.ask(room)
    alice.client.olm.session_store = SessionStore()
    alice.client.invalidate_outbound_session(room)
    await alice.ask(room)
    assert len(set(await sessions(alice, room))) == 2


async def test_a_restored_backup_gets_a_new_device_and_reuses_no_ratchet(stack, alice):
    room, old = await alice.encrypted_room(), await stack.device()
    tables = ("bridge_devices", "bridge_olm_sessions")
    await alice.ask(room)
    for table in tables:
        await stack.value(f"CREATE TABLE backup_{table} AS TABLE {table}")
    alice.client.invalidate_outbound_session(room)
    await alice.ask(room)
    await stack.idle()
    used = await sessions(alice, room)
    async with stack.down():
        for table in tables:
            await stack.value(f"TRUNCATE {table}")
            await stack.value(f"INSERT INTO {table} TABLE backup_{table}")
    await sees_device(alice, await stack.device(other_than=old))
    reply = await ciphertext_of(alice, room, await alice.ask(room))
    assert reply["content"]["session_id"] not in used


async def test_a_device_that_was_deleted_is_replaced(stack, alice):
    room, old = await alice.encrypted_room(), await stack.device()
    async with key_clients(stack.settings) as clients:
        await clients["echo"].request(Method.DELETE, f"devices/{old}", {})
    await sees_device(alice, await stack.device(other_than=old))
    await alice.ask(room)


async def test_a_homeserver_that_cannot_create_devices_gets_a_login(stack, monkeypatch):
    request = Api.request

    async def without_put(api, method, *arguments, **options):
        if method is Method.PUT:
            raise HomeserverError(404, "M_NOT_FOUND", 0, "")
        return await request(api, method, *arguments, **options)

    monkeypatch.setattr(Api, "request", without_put)
    async with key_clients(stack.settings) as clients:
        device = await clients["echo"].as_device("OLD")
        who = await device.request(Method.GET, "account/whoami")
    assert (who["user_id"], who["device_id"]) == (GHOST, "OLD")


async def test_a_second_process_encrypts_beside_the_first_and_takes_over(stack, alice):
    room, device = await alice.encrypted_room(rotation_period_msgs=1), await stack.device()
    environment = {**stack.bridge.environment, "BRIDGE_LISTEN_PORT": str(free_port())}
    command = stack.bridge.command
    stack.supervisor.add(Service("second", lambda _: command(1_000), environment, stack.base))
    await stack.start("second")
    try:
        log = stack.supervisor.log_file("second")
        await wait.until_true(lambda: "replica" in log.read_text(), TIMEOUT_S, "the standby")
        for _ in range(4):
            await alice.ask(room)
        await stack.idle()
        await stack.supervisor.stop(BRIDGE)
        alice.client.invalidate_outbound_session(room)
        await alice.ask(room)  # arrives through catch-up: Synapse only knows the first port
    finally:
        await stack.supervisor.stop("second")
        await stack.start(BRIDGE)
    assert await stack.device() == device


async def test_a_wrong_key_is_refused_and_a_reset_starts_over(stack, alice, tmp_path):
    room, old = await alice.encrypted_room(), await stack.device()
    (tmp_path / "key").write_text(secrets.token_hex(32))
    wrong = {"BRIDGE_ENCRYPTION_KEY_FILE": str(tmp_path / "key")}
    async with stack.down():
        status, output = await stack.run("bridge", "run", **wrong)
        assert (status, "reset-encryption" in output) == (78, True)
        assert (await stack.run("bridge", "reset-encryption", **wrong))[0] == 64
        assert (await stack.run("bridge", "reset-encryption", "--yes", **wrong))[0] == 0
    await sees_device(alice, await stack.device(other_than=old))
    await alice.ask(room)


async def test_a_request_that_was_answered_after_the_backup_gets_no_notice(stack, alice):
    room, text = await alice.encrypted_room(), secret_text()
    asked = await alice.say(room, text)
    await alice.sees(room, GHOST, text)
    await stack.idle()
    async with stack.down():
        await stack.value(
            "TRUNCATE bridge_room_keys, bridge_encrypted_events, bridge_delegations,"
            " bridge_appservice_transactions, bridge_seen CASCADE"
        )
    assert await stack.outcome(asked) == "answered_earlier"
    assert len(await alice.ciphertexts(room)) == 1


async def test_a_reply_replaces_a_placeholder_from_after_the_backup(stack, alice):
    async with stack.member("bob") as bob:
        room, text = await alice.encrypted_room(bob), secret_text()
        asked = await alice.say(room, f"slow 999 {text}", mention=[GHOST])
        placeholder = await alice.sees(room, GHOST, PLACEHOLDER)
        async with stack.down():
            await stack.value("TRUNCATE bridge_room_keys CASCADE")
            await stack.value("UPDATE bridge_storage SET storage_id = 'the original'")
            await stack.value("ALTER TABLE bridge_delegations DISABLE TRIGGER USER")
            await stack.value(  # the restored job has got its result at once
                "UPDATE bridge_delegations SET placeholder = false, primary_event_id = NULL,"
                " state = 'reply_pending', intended = 'delivered', reason = 'answered',"
                " reply_pending_at = now(), result = $2 WHERE event_id = $1",
                asked,
                text,
            )
            await stack.value("ALTER TABLE bridge_delegations ENABLE TRIGGER USER")
        edit = await alice.sees(room, GHOST, text)
        assert edit["content"]["m.relates_to"] == {
            "rel_type": "m.replace",
            "event_id": placeholder["event_id"],
        }
