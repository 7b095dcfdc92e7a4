"""Which devices may talk to an agent in an encrypted room, and which can read its replies."""

import contextlib

import pytest
from aiohttp import web
from vodozemac import Account, GroupSession

import corral.bridge.encryption.rooms  # noqa: F401  the service would import it inside the loop
from corral.bridge import ids
from corral.bridge.encryption import attachments, inbound, outbound, protocol
from corral.bridge.worker.posts import readers
from tests.contract.bridge.ledger.chat import CAROL, DIRECT, SCOUT, edit
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM
from tests.unit.bridge.sample_events import reply, text

pytestmark = pytest.mark.suite("quick")


class Phone:
    """A person's device. A `verified` one comes with a new cross-signing identity."""

    def __init__(self, chat, user, name="PHONE", *, verified=True):
        self.chat, self.user, self.name = chat, user, name
        self.identity = protocol.Identity(user, name, Account(), Account(), Account())
        self.identity.account.generate_fallback_key()
        fallback = self.identity.unpublished_keys()["fallback_keys"]
        chat.server.publish_device(self.identity.device_keys(cross_signed=verified), fallback)
        for usage, key in self.identity.cross_signing_keys().items() if verified else ():
            chat.server.keys[f"{usage}s"][user] = key
        self._megolm = None

    def encrypt(self, body, **content):
        if self._megolm is None:
            self._megolm, server = GroupSession(), self.chat.server
            [scout] = protocol.parse_devices(server.keys, [SCOUT])
            olm = protocol.start_session(self.identity, scout, server.keys)
            key = protocol.room_key_event(ROOM, self._megolm)
            sealed = protocol.encrypt_to_device(self.identity, olm, scout, key)
            server.add(None, self.user, protocol.ENCRYPTED, sealed)
        message = ROOM, "m.room.message", text(body, **content)
        return protocol.encrypt_event(self.identity.device, self._megolm, *message)

    async def send(self, ciphertext):
        event = self.chat.server.add(ROOM, self.user, protocol.ENCRYPTED, ciphertext)
        return await self.chat.deliver(event)

    async def ask(self, body, **content):
        return await self.chat.outcome(await self.send(self.encrypt(body, **content)))

    def read(self, room=ROOM):
        """Return the contents of the agent's posts that this device can decrypt, by body."""
        sessions, contents = [], {}
        for event in self.chat.server.to_devices[self.user, self.name]:
            message = protocol.OlmEvent(self.identity, event)
            session, plaintext = message.decrypt(sessions)
            sessions.append(session)
            key = message.room_key(plaintext).session
            for post in self.chat.find_posts("ciphertext", room):
                with contextlib.suppress(ValueError):
                    content = protocol.decrypt_event(key, room, post)["content"]
                    contents[content.get("body")] = content
        return contents


async def start(chat, room_settings=(), **settings):
    await chat.start(encryption=True, encryption_key="k" * 32, **settings)
    await chat.wait_for_row("SELECT published FROM bridge_devices")
    content = {"algorithm": protocol.MEGOLM, **dict(room_settings)}
    await chat.deliver(chat.server.set_state(ROOM, "m.room.encryption", **content))


async def test_the_homeserver_sees_no_reply_or_file_and_a_replay_starts_nothing(chat):
    alice = Phone(chat, ALICE)
    await start(chat)
    request = alice.encrypt("@scout artifacts 1 top secret")
    assert await chat.outcome(await alice.send(request)) == "answered"
    assert await chat.outcome(await alice.send(request)) is None
    read, uploaded = alice.read(), chat.server.media["upload"]
    assert "top secret" in read
    assert "top secret" not in str(chat.server.events)
    assert attachments.decrypt(uploaded, read["file-0"]["file"]) == b"data" != uploaded


async def test_a_member_reads_only_the_replies_of_their_stay_even_after_a_room_upgrade(chat):
    alice, bob, carol = (Phone(chat, user) for user in (ALICE, BOB, CAROL))
    chat.server.set_member(ROOM, CAROL, "invite")
    await start(chat)
    await alice.ask("@scout reply first")
    chat.server.set_member(ROOM, CAROL)
    await alice.ask("@scout reply second")
    chat.server.set_member(ROOM, BOB, "ban")
    await alice.ask("@scout reply third")
    assert (list(bob.read()), list(carol.read())) == (["first", "second"], ["second", "third"])

    new = "!upgraded:example.org"  # an asker who has yet to enter it reads only their reply there
    chat.server.create_room(new, ALICE, SCOUT, predecessor={"room_id": ROOM})
    chat.server.set_state(new, "m.room.encryption", algorithm=protocol.MEGOLM)
    await chat.deliver(chat.server.set_state(ROOM, "m.room.tombstone", replacement_room=new))
    await carol.ask("@scout reply moved")
    await bob.ask("@scout reply left")
    chat.server.set_member(new, CAROL, "ban")
    await carol.ask("@scout reply banned")
    assert list(alice.read(new)) == ["moved", "left", "banned"]
    assert (list(bob.read(new)), list(carol.read(new))) == ([], ["moved"])


async def test_nothing_of_an_encrypted_room_moves_to_an_unencrypted_replacement(chat):
    alice = Phone(chat, ALICE)
    await start(chat)
    new = "!plain:example.org"
    chat.server.create_room(new, ALICE, predecessor={"room_id": ROOM})
    await chat.deliver(chat.server.set_state(ROOM, "m.room.tombstone", replacement_room=new))
    await chat.deliver(chat.server.set_member(new, SCOUT))
    await alice.ask("@scout reply secret")
    assert (list(alice.read()), chat.find_posts("secret", new)) == (["secret"], [])
    await chat.ask("@scout reply x", room=new)
    assert [sent.context_id for sent in chat.agent.sends] == [None, None]

    digest = {"when": "every 1h", "agent": "scout", "room": ROOM, "prompt": "reply x"}
    await start(chat, schedules={"digest": digest})
    assert await chat.wait_for_row("SELECT room_id FROM bridge_schedules") == ROOM


async def test_the_room_key_rotates_as_often_as_the_room_asks(chat):
    alice = Phone(chat, ALICE)
    await start(chat, {"rotation_period_msgs": 2})
    await alice.ask("@scout artifacts 2 x")
    first, second, third = (post["content"]["session_id"] for post in chat.find_posts("ciphertext"))
    assert first == second != third


async def test_plaintext_neither_approves_a_tool_nor_edits_a_message(chat):
    alice = Phone(chat, ALICE)
    await start(chat)
    chatter = await alice.send(alice.encrypt("hello"))
    await chat.write("*", **edit(chatter, "@scout reply edited"))
    request = await alice.send(alice.encrypt("@scout ask x"))
    question = await chat.wait_for_question()
    assert await chat.outcome(await chat.react(question, "👍")) is None
    assert await chat.ask("yes", **reply(question)) == "unencrypted"
    await alice.ask("no", **reply(question))
    assert await chat.outcome(request) == "answered"
    assert chat.prompts == ["ask x", "no"]


async def test_the_ledger_cannot_confirm_a_guess_at_an_encrypted_answer(chat):
    alice = Phone(chat, ALICE)
    await start(chat)
    await alice.send(alice.encrypt("@scout ask x"))
    answer = await alice.send(alice.encrypt("no", **reply(await chat.wait_for_question())))
    stored = "SELECT fingerprint FROM bridge_delegation_controls WHERE kind = 'continuation'"
    assert await chat.wait_for_row(stored) != ids.fingerprint(
        "continuation", answer, ALICE, 1, "no"
    )


async def test_cross_signed_only_shuts_out_every_other_device(chat):
    alice, unverified = Phone(chat, ALICE), Phone(chat, ALICE, "NEW", verified=False)
    Phone(chat, BOB)
    await start(chat, encryption_cross_signed_only=True)
    assert await alice.ask("@scout reply first") == "answered"
    assert await chat.ask("@scout reply x") == "unencrypted"
    assert await unverified.ask("@scout reply x") == "device_unverified"
    assert await unverified.ask("!new") == "device_unverified"
    reset = Phone(chat, BOB, "RESET")
    assert await reset.ask("@scout reply x") == "identity_changed"
    assert await alice.ask("@scout reply second") == "answered"
    assert {"first", "second"} <= alice.read().keys()
    assert unverified.read() == reset.read() == {}
    assert set(chat.server.withheld) == {
        (ALICE, "NEW", "m.unverified"),
        (BOB, "PHONE", "m.unverified"),
        (BOB, "RESET", "m.unverified"),
    }


async def test_a_room_whose_state_cannot_be_read_counts_as_encrypted(chat):
    alice = Phone(chat, ALICE)
    await start(chat, encryption_cross_signed_only=True)
    chat.server.responses["/state/m.room.encryption"] = lambda: web.Response(status=404)
    assert await chat.ask("@scout reply x") == "unencrypted"
    await alice.send(alice.encrypt("@scout reply top secret"))
    await chat.wait_for_row("SELECT 1 FROM bridge_delegations WHERE failures > 0")
    assert chat.find_posts("top secret") == []


async def test_a_restored_device_is_replaced_even_if_its_sync_position_is_forgotten(chat):
    await start(chat)
    await chat.stop()
    restore = "UPDATE bridge_devices SET revision = revision - 1 RETURNING device_id"
    old = await chat.ledger.fetchval(restore)
    await chat.ledger.execute("UPDATE bridge_devices SET sync_position = 'forgotten'")
    await start(chat)
    await chat.wait_for(lambda: chat.server.count_requests(f"devices/{old}") > 2, "its deletion")
    assert await chat.ledger.fetchval("SELECT device_id FROM bridge_devices") != old


async def test_a_missed_room_key_is_sent_later_only_to_a_trusted_device(chat, monkeypatch):
    monkeypatch.setattr(outbound, "RESEND_FIRST_S", 0.02)
    alice = Phone(chat, ALICE)
    await start(chat, encryption_cross_signed_only=True)
    await alice.ask("@scout reply missed")
    bob, unverified = Phone(chat, BOB), Phone(chat, BOB, "NEW", verified=False)
    assert "missed" in await chat.wait_for(bob.read, "the room key")
    assert unverified.read() == {}


async def test_a_damaged_message_or_withheld_key_gets_a_notice_at_once_but_chatter_none(chat):
    alice = Phone(chat, ALICE)
    device = alice.identity.device
    await start(chat, encryption_key_wait_s=3_600)
    assert await chat.outcome(await alice.send({"ciphertext": "damaged"})) == "undecryptable"

    def withhold(room, code, by=ALICE):
        megolm = GroupSession()
        notice = protocol.withheld_event(device, room, megolm.session_id, code)
        chat.server.add(None, by, protocol.WITHHELD, notice)
        content = protocol.encrypt_event(device, megolm, room, "m.room.message", text("hello"))
        return chat.server.add(room, ALICE, protocol.ENCRYPTED, content)

    may_arrive = withhold(ROOM, "m.no_olm"), withhold(ROOM, "m.unverified", by=BOB)
    chatter, request = withhold(ROOM, "m.unverified"), withhold(DIRECT, "m.unverified")
    assert await chat.outcome(await chat.deliver(chatter)) is None
    await chat.deliver(request)
    await chat.wait_for_post("your client withheld its key", DIRECT)
    for event in may_arrive:
        assert await chat.bridge._encryption.decrypt(event) is inbound.Failure.NO_KEY


async def test_a_reply_waits_a_limited_time_and_only_for_an_asker_who_signed_out(chat, monkeypatch):
    monkeypatch.setattr(readers, "RETRY_MIN_S", 0.02)
    alice = Phone(chat, ALICE)
    await start(chat, placeholder_after_s=0)
    request = await alice.send(alice.encrypt("@scout task inf awaited"))
    await chat.wait_for_post("ciphertext")
    del chat.server.keys["device_keys"][ALICE]
    chat.agent.finish()
    await chat.wait_for_row("SELECT error_code = 'asker_has_no_device' FROM bridge_delegations")
    laptop = Phone(chat, ALICE, "LAPTOP")
    assert await chat.outcome(request) == "answered"
    assert "awaited" in laptop.read()  # not an edit of the placeholder, which it cannot read

    assert await chat.ask("@scout reply x", BOB) == "reply_unreadable"  # he never had a device
    del chat.server.keys["device_keys"][ALICE]
    overdue = await chat.write("@scout reply x")
    await chat.wait_for_row(
        "UPDATE bridge_delegations SET reply_pending_at = '2020-01-01'"
        " WHERE event_id = $1 AND reply_pending_at IS NOT NULL RETURNING true",
        overdue,
    )
    assert await chat.outcome(overdue) == "reply_unreadable"
