"""A damaged record never gives a conversation more rights than the intact one."""

import json

import pytest

from corral.runner.forge import conversations
from corral.runner.protocol.messages import Refused
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from tests.unit.runner.runner_host import AGENT
from tests.unit.runner.test_stored_records import RECORDED

WRONG_FIELDS = {
    records.HOME: [{}, {"name": None}, {"name": 3}],
    records.GROUP_HOME: [{}, {"name": ["room-1a"]}],
    records.ISSUE: [{}, {"number": 3}, *({"number": 3, "by_label": no} for no in (None, 0, ""))],
    records.FOLLOW_UP: [{}, {"number": "7", "branch": "corral/1"}, {"number": 7, "branch": None}],
    records.LOCKS: [{"ada": None}, {"ada": ["plan"]}],
    records.CHOICES: [{"mode": 1}],
    records.WORK: [{"timers": None}, {"timers": 0}],
}


def list_damage(record):
    whole = RECORDED["conversation"][record]
    shapes = [None, [whole], list(whole.values()), "text", *WRONG_FIELDS[record]]
    return ["", "\0" * 20, json.dumps(whole)[:-1], *map(json.dumps, shapes)]


async def test_a_damaged_limit_refuses_only_its_own_conversation(runner):
    await runner.start()
    channel = Channel(runner.channels, "chat")
    channel.create()
    for record in (*records.LIMITS, *records.LIMITS_OF_SESSION):
        path = channel.locate_record(record)
        for text in list_damage(record):
            path.write_text(text)
            refusal = await runner.prepare("hello", session="chat")
            assert isinstance(refusal, Refused), (record, text)
            assert f"{path.name} is damaged" in refusal.reason
            assert path.read_text() == text
        path.unlink()
    path.write_text("{")
    assert await runner.say("hello", session="other") == "hello"
    await runner.say("/clear", session="chat")
    assert not path.exists()


async def test_damaged_locks_refuse_every_conversation_of_their_chat(runner):
    await runner.start()
    channel = Channel(runner.channels, "chat", f"{AGENT}.a2a")
    channel.create()
    channel.find_place("room").locate_record(records.LOCKS).write_text('{"ada": "pl')
    assert ".locks is damaged" in (await runner.prepare("hello", session="new")).reason


@pytest.mark.parametrize("record", [records.ISSUE, records.FOLLOW_UP])
def test_a_route_gets_the_strictest_rules_if_the_damage_follows_the_admission(tmp_path, record):
    channel = Channel(tmp_path, "chat")
    assert "is_by_label" not in conversations.build_route({}, AGENT, channel, "corral/1")
    for text in list_damage(record):
        channel.locate_record(record).write_text(text)
        assert conversations.build_route({}, AGENT, channel, "corral/1")["is_by_label"]


def test_a_damaged_home_is_not_the_shared_one(tmp_path):
    channel = Channel(tmp_path, "chat")
    assert conversations.read_home(channel) == conversations.SHARED_HOME
    for text in list_damage(records.HOME):
        channel.locate_record(records.HOME).write_text(text)
        assert conversations.read_home(channel) == records.NO_HOME
