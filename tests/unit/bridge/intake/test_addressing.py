"""Addressing with a stub homeserver: edits, and rooms that must not block intake."""

import json
from unittest.mock import AsyncMock, Mock

import pytest

from corral.bridge.incoming import pack_attachments, unpack_attachments
from corral.bridge.intake.addressing import Addressing
from corral.bridge.intake.parsing import events
from corral.bridge.intake.rooms import lookups
from corral.bridge.limits import Policy, Rate, RoomRules
from corral.bridge.matrix.directory import Room
from corral.bridge.ports import Unreachable
from corral.core.chat import grammar
from corral.core.errors import UnavailableError
from tests.unit.bridge.sample_events import ALICE, USERS, event, reply, text


@pytest.fixture
def client():
    client = AsyncMock(**{"whoami.return_value": "@bridge:x", "edits.return_value": []})
    client.event.return_value = event(text("a"))
    return client


@pytest.fixture
def resolve(client):
    store = AsyncMock(**{"links.return_value": [], "knows_room.return_value": True})
    store.recipients.return_value = {}
    directory = AsyncMock(**{"get.return_value": Room(("scout",), 2, 0)})
    reads = lookups.Lookups(client, directory, store)
    made = Addressing(USERS, Policy(Rate(0, 1), Rate(0, 1)), RoomRules(0, 100), store, reads)
    return lambda *received: made.resolve(events.classify(received, USERS), received, 0.0)


@pytest.mark.parametrize("failure", [lambda *_: Unreachable("timeout"), ValueError])
async def test_many_unreadable_events_cost_as_much_as_one(client, resolve, failure):
    client.event.side_effect = failure
    received = [event(text("why?", **reply(f"$old{n}")), number=n) for n in range(20)]
    for _ in range(lookups.ATTEMPTS_MAX):
        with pytest.raises(UnavailableError):
            await resolve(*received)
    assert [one.text for one in await resolve(*received)] == ["why?"] * 20
    assert client.event.await_count == lookups.ATTEMPTS_MAX + 1
    client.event.side_effect = None
    [recovered] = await resolve(received[0])
    assert recovered.quote.endswith("> a")


async def test_a_prefixed_message_is_parsed_once(resolve, monkeypatch):
    parses = Mock(wraps=grammar.Parsed)
    monkeypatch.setattr(grammar, "Parsed", parses)
    _, request = await resolve(event(text("@scout !new !project shop fix it")))
    assert request.summary == (grammar.Kind.PREFIXED, ("project",))
    assert parses.call_count == 1
    request.text = "fix it"
    assert request.summary == grammar.Summary()


async def test_a_deeply_nested_file_can_be_stored(resolve):
    key = {"k": "x", "key_ops": ["decrypt"]}
    file = {"url": "mxc://a/b", "key": key, "more": json.loads("[" * 600 + "]" * 600)}
    [request] = await resolve(event(text("a.txt", msgtype="m.file", file=file)))
    assert unpack_attachments(pack_attachments(request.attachments))[0].encrypted["key"] == key


async def test_an_edited_reply_loses_its_fallback(resolve):
    edit = {
        "m.new_content": text(f"> <{ALICE}> one\n\n@scout why?"),
        "m.relates_to": {"rel_type": "m.replace", "event_id": "$event1"},
    }
    [request] = await resolve(event(text("* why?", **edit), number=2))
    assert request.text == "why?"
