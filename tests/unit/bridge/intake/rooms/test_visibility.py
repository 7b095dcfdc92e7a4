"""What an asker may read when the homeserver's responses are unusual or forged."""

from unittest.mock import AsyncMock

import pytest

from corral.bridge.incoming import Mention
from corral.bridge.intake.rooms.visibility import MEMBER, VISIBILITY, Reader
from corral.bridge.matrix.fields import DECRYPTED
from tests.unit.bridge.sample_events import ROOM, event, text

BOB = "@bob:corral.test"
MESSAGE = event(text("old"), origin_server_ts=10)


def member(membership, sent_ms):
    content = {"membership": membership}
    return event(content, kind=MEMBER, state_key=BOB, origin_server_ts=sent_ms)


def history(visibility, sent_ms):
    content = {"history_visibility": visibility}
    return event(content, kind=VISIBILITY, state_key="", origin_server_ts=sent_ms)


async def read(message, state, *, edits=(), members=(), local=True):
    lookups = AsyncMock(**{"context.return_value": {"state": state}, "edits.return_value": edits})
    lookups.members.return_value = members
    lookups.event.side_effect = edits
    request = Mention("$asks", ROOM, BOB, "scout", "repeat", 0)
    return (await Reader(lookups, request, 30, local).read(message)).get("body")


@pytest.mark.parametrize(("message", "state", "body"), [
    (MESSAGE, [member("join", 5)], "old"),
    (MESSAGE, [member("join", 20), history("joined", 1)], None),  # the current state
    (MESSAGE, [member("join", 20), history("shared", 15)], None),
    (MESSAGE, [member("leave", 5), history("shared", 1)], "old"),
    (MESSAGE | {"origin_server_ts": 40}, [member("ban", 35), history("shared", 1)], None),
    (MESSAGE | {DECRYPTED: True}, [history("world_readable", 1)], None),
    (MESSAGE | {DECRYPTED: True}, [member("invite", 5), history("shared", 1)], "old"),
    (MESSAGE, [history("other", 1)], None),
    (MESSAGE, [], None),
    (MESSAGE | {"type": "org.example.data"}, [member("join", 5)], None),
    (MESSAGE | {"state_key": ""}, [member("join", 5)], None),
])  # fmt: skip
async def test_only_confirmed_access_counts(message, state, body):
    assert await read(message, state) == body


@pytest.mark.parametrize(("local", "body"), [(True, "old"), (False, None)])
async def test_without_context_only_a_local_join_time_is_trusted(local, body):
    assert await read(MESSAGE, [], members=[member("join", 5)], local=local) == body


@pytest.mark.parametrize(("original", "edit", "body"), [
    ({}, {}, "new"),
    ({}, {"sender": BOB}, "old"),
    ({}, {"type": "m.sticker"}, "old"),
    ({"event_id": "$other"}, {}, "old"),
    ({DECRYPTED: True}, {}, "old"),
    ({"content": {}}, {}, None),
])  # fmt: skip
async def test_only_a_valid_edit_replaces_a_quote(original, edit, body):
    relation = {"rel_type": "m.replace", "event_id": MESSAGE["event_id"]}
    content = text("* new") | {"m.new_content": text("new"), "m.relates_to": relation}
    edits = [event(content, number=2, origin_server_ts=11) | edit]
    assert await read(MESSAGE | original, [member("join", 5)], edits=edits) == body
