"""A ghost cancels a request to verify it, in each form in which one can arrive."""

from corral.bridge.encryption import protocol
from corral.bridge.encryption.verification import CANCEL, EXPLANATION, REQUEST, START
from corral.local.servers import wait
from tests.contract.bridge.ledger.chat import DIRECT, SCOUT
from tests.contract.bridge.ledger.kit import ALICE, BOB
from tests.contract.bridge.ledger.test_device_trust import Phone, start


async def test_only_a_current_request_to_the_agent_is_cancelled_in_a_plain_room(chat):
    await start(chat)
    for to, age_ms in ((BOB, 0), ([SCOUT], 0), (SCOUT, 700_000), (SCOUT, 0)):
        content = {"msgtype": REQUEST, "body": "Verify?", "to": to}
        request = chat.server.add(
            DIRECT, ALICE, "m.room.message", content, unsigned={"age": age_ms}
        )
        assert await chat.outcome(await chat.deliver(request)) is None
    (cancel,) = [event["content"] for event in chat.server.events if event["type"] == CANCEL]
    assert cancel["m.relates_to"]["event_id"] == request["event_id"]
    assert chat.server.events[-1]["content"]["body"] == EXPLANATION


async def test_an_encrypted_request_gets_an_encrypted_cancellation(chat):
    alice = Phone(chat, ALICE)
    await start(chat)
    request = alice.encrypt("Verify?", msgtype=REQUEST, to=SCOUT)
    assert await chat.outcome(await alice.send(request)) is None
    read = alice.read()
    assert read[None]["reason"] == read[EXPLANATION]["body"]


async def test_requests_to_the_device_are_cancelled_for_allowed_senders(chat):
    alice = Phone(chat, ALICE)
    await start(chat, allowed_senders=[ALICE])
    server = chat.server
    content = {"from_device": "PHONE", "transaction_id": "plain"}
    server.add(None, BOB, REQUEST, content)
    server.add(None, ALICE, REQUEST, content | {"from_device": ["PHONE"]})
    server.add(None, ALICE, START, content)
    (scout,) = protocol.parse_devices(server.keys, [SCOUT])
    olm = protocol.start_session(alice.identity, scout, server.keys)
    request = {"type": REQUEST, "content": content | {"transaction_id": "encrypted"}}
    server.add(
        None,
        ALICE,
        protocol.ENCRYPTED,
        protocol.encrypt_to_device(alice.identity, olm, scout, request),
    )

    async def are_cancelled():
        cancelled = [one["content"]["transaction_id"] for one in server.to_devices[ALICE, "PHONE"]]
        return cancelled == ["plain", "encrypted"]

    await wait.until_async(are_cancelled, 30, "the cancellations")
    assert not server.to_devices[BOB, "PHONE"]
