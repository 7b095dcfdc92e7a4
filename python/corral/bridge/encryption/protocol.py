"""Matrix message formats around vodozemac's Olm and Megolm. No I/O.

Input comes from other people's clients. Parsers raise `ValueError` for anything malformed, and
their messages never quote the input.
"""

import contextlib
import functools
import hashlib
import json
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final

import vodozemac
from vodozemac import Account, Curve25519PublicKey, GroupSession, InboundGroupSession, Session

from corral.bridge.encryption.attachments import from_base64, to_base64
from corral.bridge.matrix.fields import DECRYPTED
from corral.bridge.matrix.messages import OUR_ID, PARTIAL, is_placeholder

OLM: Final = "m.olm.v1.curve25519-aes-sha2"
MEGOLM: Final = "m.megolm.v1.aes-sha2"
ENCRYPTED: Final = "m.room.encrypted"
ROOM_KEY: Final = "m.room_key"
WITHHELD: Final = "m.room_key.withheld"
ONE_TIME_KEY: Final = "signed_curve25519"
RELATION: Final = "m.relates_to"
_IDENTIFIER: Final = re.compile("[^\x00\ud800-\udfff]{1,255}")

Json = dict[str, Any]


def section(value: object, *path: str) -> Json:
    """Return the JSON object at `path`, or an empty one if there is none."""
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value if isinstance(value, dict) else {}


def read_identifier(value: object, name: str) -> str:
    """Return a field that must be a short string that PostgreSQL can store."""
    text = section(value).get(name)
    if not isinstance(text, str) or not _IDENTIFIER.fullmatch(text):
        raise ValueError(f"{name} is not an identifier")
    return text


def _encode(value: Mapping[str, Any]) -> bytes:
    text = json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
    return text.encode("utf-8", "replace")


def _decode(plaintext: bytes) -> Json:
    try:
        return section(json.loads(plaintext))
    except ValueError, RecursionError:
        raise ValueError("the plaintext is not JSON") from None


# ---- devices and signatures -----------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Device:
    """A device with its public keys. If a key changes, it is a different device."""

    user_id: str
    device_id: str
    curve25519: str
    ed25519: str

    def has_signed(self, value: Json) -> bool:
        """Whether `value` carries a valid signature of this device."""
        return verify_signature(value, self.user_id, self.device_id, self.ed25519)


def verify_signature(value: Json, user_id: str, key_name: str, public_key: str) -> bool:
    """Check one signature of a signed JSON object."""
    try:
        signature = read_identifier(section(value, "signatures", user_id), f"ed25519:{key_name}")
        _verify(public_key, _canonical_json(value), signature)
    except ValueError, RecursionError:
        return False
    return True


@functools.lru_cache(maxsize=2_048)  # every reply checks the same devices again
def _verify(public_key: str, message: bytes, signature: str) -> None:
    key = vodozemac.Ed25519PublicKey.from_base64(public_key)
    key.verify_signature(message, vodozemac.Ed25519Signature.from_base64(signature))


def _canonical_json(value: Json) -> bytes:
    return _encode({name: value[name] for name in value.keys() - {"signatures", "unsigned"}})


def parse_devices(response: Json, users: Iterable[str]) -> set[Device]:
    """Return the correctly self-signed devices of `users` in a `/keys/query` response."""
    devices = set()
    for user_id in users:
        for device_id, published in section(response, "device_keys", user_id).items():
            with contextlib.suppress(ValueError):
                device = _parse_device(section(published))
                if device.user_id == user_id and device.device_id == device_id:
                    devices.add(device)
    return devices


def read_cross_signing_key(response: Json, usage: str, user_id: str) -> str | None:
    """Return a user's `master` or `self_signing` key from a `/keys/query` response."""
    published = section(response, f"{usage}_keys", user_id)
    keys = section(published, "keys")
    if published.get("user_id") == user_id and len(keys) == 1:
        with contextlib.suppress(ValueError):
            return read_identifier(keys, next(iter(keys)))
    return None


def is_cross_signed(response: Json, device: Device) -> bool:
    """Whether signatures lead from the user's master key to the device."""
    user_id = device.user_id
    master = read_cross_signing_key(response, "master", user_id) or ""
    signer = read_cross_signing_key(response, "self_signing", user_id) or ""
    signer_keys = section(response, "self_signing_keys", user_id)
    if not verify_signature(signer_keys, user_id, master, master):
        return False
    device_keys = section(response, "device_keys", user_id, device.device_id)
    return verify_signature(device_keys, user_id, signer, signer)


def _parse_device(published: Json) -> Device:
    device_id = read_identifier(published, "device_id")
    keys = section(published, "keys")
    device = Device(
        user_id=read_identifier(published, "user_id"),
        device_id=device_id,
        curve25519=read_identifier(keys, f"curve25519:{device_id}"),
        ed25519=read_identifier(keys, f"ed25519:{device_id}"),
    )
    if not device.has_signed(published):
        raise ValueError("the device has not signed its keys")
    return device


@dataclass
class Identity:
    """The private keys of one of our devices, and its user's cross-signing keys.

    vodozemac exposes no bare Ed25519 signer, so each cross-signing key is an `Account`.
    """

    user_id: str
    device_id: str
    account: Account
    master: Account
    self_signing: Account

    @property
    def device(self) -> Device:
        curve25519 = self.account.curve25519_key.to_base64()
        return Device(self.user_id, self.device_id, curve25519, _public_key(self.account))

    def device_keys(self, *, cross_signed: bool = False) -> Json:
        """The device's public keys, signed by itself."""
        keys = {
            "user_id": self.user_id,
            "device_id": self.device_id,
            "algorithms": [OLM, MEGOLM],
            "keys": {
                f"curve25519:{self.device_id}": self.device.curve25519,
                f"ed25519:{self.device_id}": self.device.ed25519,
            },
        }
        if cross_signed:
            return self._sign(keys, self.account, self.self_signing)
        return self._sign(keys, self.account)

    def device_signature(self) -> Json:
        """The body of `/keys/signatures/upload`."""
        return {self.user_id: {self.device_id: self.device_keys(cross_signed=True)}}

    def cross_signing_keys(self, *, replaces: bool = False) -> Json:
        """The body of `/keys/device_signing/upload`.

        If it `replaces` an app's keys, it also has a user-signing key that is never used. The
        homeserver would keep the old one, and the account's apps would reject that mixture.
        """
        signers = {"master": self.master, "self_signing": self.self_signing}
        if replaces:
            signers["user_signing"] = Account()
        body = {}
        for usage, key in signers.items():
            keys = {f"ed25519:{_public_key(key)}": _public_key(key)}
            public = {"user_id": self.user_id, "usage": [usage], "keys": keys}
            body[f"{usage}_key"] = self._sign(public, self.master)
        return body

    def is_cross_signed(self, response: Json) -> bool:
        """Whether a `/keys/query` response shows the device signed by our self-signing key."""
        key = _public_key(self.self_signing)
        current = section(response, "self_signing_keys", self.user_id, "keys").values()
        device = section(response, "device_keys", self.user_id, self.device_id)
        return key in current and verify_signature(device, self.user_id, key, key)

    def unpublished_keys(self) -> Json:
        """The body of `/keys/upload` for new one-time and fallback keys; empty if none is new."""
        fallback = self.account.fallback_key  # type: ignore[attr-defined]
        body = {
            "one_time_keys": self._sign_one_time_keys(self.account.one_time_keys.values(), {}),
            "fallback_keys": self._sign_one_time_keys(fallback.values(), {"fallback": True}),
        }
        return {kind: keys for kind, keys in body.items() if keys}

    def _sign_one_time_keys(self, keys: Iterable[Curve25519PublicKey], extra: Json) -> Json:
        signed = {}
        for key in keys:
            # The id comes from the key: vodozemac's counter would repeat after a restore.
            key_id = hashlib.sha256(key.to_bytes()).hexdigest()[:16]
            published = {"key": key.to_base64(), **extra}
            signed[f"{ONE_TIME_KEY}:{key_id}"] = self._sign(published, self.account)
        return signed

    def _sign(self, value: Json, *signers: Account) -> Json:
        signatures = {}
        for signer in signers:
            name = self.device_id if signer is self.account else _public_key(signer)
            signatures[f"ed25519:{name}"] = signer.sign(_canonical_json(value)).to_base64()
        return {**value, "signatures": {self.user_id: signatures}}


def _public_key(account: Account) -> str:
    return account.ed25519_key.to_base64()


# ---- Olm: from device to device -------------------------------------------------------------


def claim_request(devices: Iterable[Device]) -> Json:
    """The body of `/keys/claim` for one key of each device."""
    return {"one_time_keys": by_device(dict.fromkeys(devices, ONE_TIME_KEY))}


def by_device(values: Mapping[Device, Any]) -> Json:
    """Nest values by user id and device id."""
    nested: Json = {}
    for device, value in values.items():
        nested.setdefault(device.user_id, {})[device.device_id] = value
    return nested


def start_session(identity: Identity, peer: Device, claimed: Json) -> Session | None:
    """Start an Olm session, if the `/keys/claim` response has a valid key of `peer`."""
    for offer in section(claimed, "one_time_keys", peer.user_id, peer.device_id).values():
        if peer.has_signed(section(offer)):
            with contextlib.suppress(ValueError):
                return identity.account.create_outbound_session(
                    Curve25519PublicKey.from_base64(peer.curve25519),
                    Curve25519PublicKey.from_base64(read_identifier(offer, "key")),
                )
    return None


def encrypt_to_device(identity: Identity, session: Session, peer: Device, event: Json) -> Json:
    """Encrypt `event` (its `type` and `content`) for one device. Advances `session`."""
    ours = identity.device
    payload = event | {
        "sender": ours.user_id,
        "sender_device": ours.device_id,
        "sender_device_keys": identity.device_keys(cross_signed=True),
        "keys": {"ed25519": ours.ed25519},
        "recipient": peer.user_id,
        "recipient_keys": {"ed25519": peer.ed25519},
    }
    kind, body = session.encrypt(_encode(payload)).to_parts()
    ciphertext = {peer.curve25519: {"type": kind, "body": to_base64(body)}}
    return {"algorithm": OLM, "sender_key": ours.curve25519, "ciphertext": ciphertext}


@dataclass(frozen=True)
class RoomKey:
    """An inbound Megolm session, with the user and device keys that it claims to come from."""

    room_id: str
    sender: str
    curve25519: str
    ed25519: str
    session: InboundGroupSession
    verified: bool = False
    device_keys: Json | None = None  # the sender's own signed keys, if it attached them

    def came_from(self, device: Device) -> bool:
        return (
            self.sender == device.user_id
            and self.curve25519 == device.curve25519
            and self.ed25519 == device.ed25519
        )


class OlmEvent:
    """An encrypted to-device event addressed to `identity`."""

    def __init__(self, identity: Identity, event: object) -> None:
        content = section(event, "content")
        ours = section(content, "ciphertext", identity.device.curve25519)
        kind = ours.get("type")
        body = ours.get("body")
        if content.get("algorithm") != OLM or kind not in (0, 1) or not isinstance(body, str):
            raise ValueError("not an Olm message for this device")
        self.sender = read_identifier(event, "sender")
        self.sender_key = read_identifier(content, "sender_key")
        self._identity = identity
        self._message = vodozemac.AnyOlmMessage.from_parts(int(ours["type"]), from_base64(body))

    def decrypt(self, sessions: Iterable[Session]) -> tuple[Session, bytes]:
        """Decrypt with a known session or a new one. A new one consumes a one-time key."""
        pre_key = self._message.to_pre_key()
        for session in sessions:
            if pre_key is None:
                with contextlib.suppress(ValueError):
                    return session, session.decrypt(self._message)
            elif session.session_matches(pre_key):
                return session, session.decrypt(self._message)
        if pre_key is None:
            raise ValueError("no Olm session decrypts the message")
        sender_key = Curve25519PublicKey.from_base64(self.sender_key)
        return self._identity.account.create_inbound_session(sender_key, pre_key)

    def parse_payload(self, plaintext: bytes) -> Json:
        """Return the decrypted event."""
        payload = _decode(plaintext)
        ours = self._identity.device
        recipient_key = section(payload, "recipient_keys").get("ed25519")
        is_for_us = payload.get("recipient") == ours.user_id and recipient_key == ours.ed25519
        if payload.get("sender") != self.sender or not is_for_us:
            raise ValueError("the payload names another sender or recipient")
        return payload

    def room_key(self, plaintext: bytes) -> RoomKey:
        """Parse the decrypted event as a room key. Forwarded keys are not accepted."""
        payload = self.parse_payload(plaintext)
        content = section(payload, "content")
        if payload.get("type") != ROOM_KEY or content.get("algorithm") != MEGOLM:
            raise ValueError("not a Megolm room key")
        session = InboundGroupSession(vodozemac.SessionKey(str(content.get("session_key"))))
        ed25519 = read_identifier(section(payload, "keys"), "ed25519")
        room_id = read_identifier(content, "room_id")
        key = RoomKey(room_id, self.sender, self.sender_key, ed25519, session)
        attached = payload.get("sender_device_keys")
        if attached is not None and not key.came_from(_parse_device(section(attached))):
            raise ValueError("the payload carries the keys of another device")
        return replace(key, device_keys=attached)


# ---- Megolm: room events --------------------------------------------------------------------


def room_key_event(room_id: str, session: GroupSession) -> Json:
    """The to-device event that lets a device decrypt `session` from its next message on."""
    content = {
        "algorithm": MEGOLM,
        "room_id": room_id,
        "session_id": session.session_id,
        "session_key": session.session_key.to_base64(),
    }
    return {"type": ROOM_KEY, "content": content}


def withheld_event(sender: Device, room_id: str, session_id: str, code: str) -> Json:
    """The content of a to-device event that says why a device does not get a room key."""
    session = {"room_id": room_id, "session_id": session_id}
    return session | {"algorithm": MEGOLM, "sender_key": sender.curve25519, "code": code}


def encrypt_event(
    sender: Device, session: GroupSession, room_id: str, kind: str, content: Mapping[str, Any]
) -> Json:
    """Return the content of an `m.room.encrypted` event. Advances `session`."""
    payload = _encode({"room_id": room_id, "type": kind, "content": dict(content)})
    # The homeserver needs the relation to build threads and edits.
    # After a restore, our id (the transaction id) shows that a request was answered.
    cleartext = {name: content[name] for name in (RELATION, OUR_ID) if name in content}
    if is_placeholder(content):
        cleartext[PARTIAL] = True
    return cleartext | {
        "algorithm": MEGOLM,
        "sender_key": sender.curve25519,
        "device_id": sender.device_id,
        "session_id": session.session_id,
        "ciphertext": session.encrypt(payload).to_base64(),
    }


def megolm_message(event: Json) -> tuple[str, vodozemac.MegolmMessage]:
    """Return the session id and the ciphertext of an `m.room.encrypted` event."""
    content = section(event, "content")
    if content.get("algorithm") != MEGOLM or not isinstance(content.get("ciphertext"), str):
        raise ValueError("not a Megolm message")
    message = vodozemac.MegolmMessage.from_base64(content["ciphertext"])
    return read_identifier(content, "session_id"), message


def decrypt_event(session: InboundGroupSession, room_id: str, event: Json) -> Json:
    """Return the event as it would look in an unencrypted room."""
    _, message = megolm_message(event)
    payload = _decode(session.decrypt(message).plaintext)
    if payload.get("room_id") != room_id:
        raise ValueError("the message was encrypted for another room")
    content = section(payload, "content")
    content.pop(RELATION, None)  # only the cleartext relation counts
    if relation := section(event, "content", RELATION):
        content[RELATION] = relation
    return event | {"type": read_identifier(payload, "type"), "content": content, DECRYPTED: True}
