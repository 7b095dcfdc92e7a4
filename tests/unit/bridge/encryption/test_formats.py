"""Encrypted message formats reject anything that is misattributed or malformed."""

import contextlib
import copy
import json
from dataclasses import replace

import pytest
from vodozemac import Account, GroupSession

from corral.bridge.encryption import attachments, protocol
from corral.bridge.encryption.outbound import OutboundSession
from corral.bridge.encryption.store import DeviceState

JUNK = (None, True, 1.0, -1, "", "\0", "\ud800", "A" * 43, [], [[]], {}, {"a": 1})


def identity(user):
    made = protocol.Identity(user, "D", Account(), Account(), Account())
    made.account.generate_fallback_key()
    return made


ALICE, BOB, MEGOLM = identity("@alice:x"), identity("@bob:x"), GroupSession()


def claimed(owner):
    return {"one_time_keys": {"@bob:x": {"D": owner.unpublished_keys()["fallback_keys"]}}}


def to_device():
    session = protocol.start_session(ALICE, BOB.device, claimed(BOB))
    key = protocol.room_key_event("!a", MEGOLM)
    content = protocol.encrypt_to_device(ALICE, session, BOB.device, key)
    return {"sender": ALICE.user_id, "content": content}


def room_key(event, **changes):
    message = protocol.OlmEvent(BOB, event)
    return message.room_key(json.dumps(json.loads(message.decrypt([])[1]) | changes).encode())


def damaged(value):
    """Every copy of a JSON object with one field, at any depth, replaced by junk."""
    for name, inner in value.items():
        for junk in (*JUNK, *(damaged(inner) if isinstance(inner, dict) else ())):
            yield copy.deepcopy(value | {name: junk})


@pytest.mark.parametrize(
    "changes",
    [
        {"sender": "@carol:x"},
        {"recipient": "@carol:x"},
        {"recipient_keys": {"ed25519": ALICE.device.ed25519}},
        {"type": "m.forwarded_room_key"},
    ],
)
def test_a_room_key_must_come_straight_from_its_sender(changes):
    assert room_key(to_device()).came_from(ALICE.device)
    with pytest.raises(ValueError, match=r"another sender or recipient|not a Megolm room key"):
        room_key(to_device(), **changes)


def test_attached_device_keys_must_be_the_senders_own():
    assert room_key(to_device(), sender_device_keys=None).came_from(ALICE.device)
    for keys in (identity("@alice:x").device_keys(), ALICE.device_keys() | {"signatures": {}}):
        with pytest.raises(ValueError, match=r"another device|not signed"):
            room_key(to_device(), sender_device_keys=keys)


def test_a_message_is_bound_to_its_room():
    session = room_key(to_device()).session
    event = {"content": protocol.encrypt_event(ALICE.device, MEGOLM, "!a", "m.x", {"body": "hi"})}
    assert protocol.decrypt_event(session, "!a", event)["content"] == {"body": "hi"}
    with pytest.raises(ValueError, match="another room"):
        protocol.decrypt_event(session, "!b", event)


def test_a_relation_inside_the_ciphertext_is_ignored():
    session = room_key(to_device()).session
    inner = {"m.relates_to": {"m.in_reply_to": {"event_id": "$question"}}}
    content = protocol.encrypt_event(ALICE.device, MEGOLM, "!a", "m.x", inner)
    del content["m.relates_to"]
    assert protocol.decrypt_event(session, "!a", {"content": content})["content"] == {}


def test_devices_and_one_time_keys_need_their_own_signature():
    def devices(keys):
        return protocol.parse_devices({"device_keys": {"@bob:x": {"D": keys}}}, ["@bob:x"])

    assert devices(BOB.device_keys()) == {BOB.device}
    assert not devices(ALICE.device_keys())
    assert not any(map(devices, damaged(BOB.device_keys())))
    assert protocol.start_session(ALICE, BOB.device, claimed(identity("@bob:x"))) is None


def test_a_damaged_to_device_event_raises_only_value_error():
    for event in damaged(to_device()):
        with pytest.raises(ValueError):  # noqa: PT011  vodozemac words its own errors
            room_key(event)


def test_a_damaged_attachment_is_refused():
    data, file = attachments.encrypt(b"content")
    assert attachments.decrypt(data, file) == b"content" != data
    with pytest.raises(ValueError, match="SHA-256"):
        attachments.decrypt(data + b"!", file)
    for other in damaged(file):
        with contextlib.suppress(ValueError):
            assert len(attachments.decrypt(data, other)) == len(data)


def test_each_attachment_has_a_key_of_its_own():
    assert attachments.encrypt(b"x")[1]["key"] != attachments.encrypt(b"x")[1]["key"]


@pytest.mark.parametrize("foreign", [None, "master_key", "self_signing_key"])
def test_cross_signing_needs_every_link_from_the_master_key(foreign):
    response = {"device_keys": {"@bob:x": {"D": BOB.device_keys(cross_signed=True)}}}
    for name in ("master_key", "self_signing_key"):
        owner = identity("@bob:x") if name == foreign else BOB
        response[f"{name}s"] = {"@bob:x": owner.cross_signing_keys()[name]}
    assert protocol.is_cross_signed(response, BOB.device) is (foreign is None)


def test_a_room_key_rotates_after_a_week_or_a_restore_whatever_the_room_asks():
    state = DeviceState(ALICE, 1, revision=2, resets=0, published=True, sync_position=None)
    session = OutboundSession(state, {"rotation_period_ms": 10**15})
    assert session.rotation_reason(state, set()) is None
    assert session.rotation_reason(replace(state, revision=1), set()) == "olm_reset"
    session.created_s -= 7 * 86_400
    assert session.rotation_reason(state, set()) == "age"
