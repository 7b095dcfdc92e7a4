"""Only a project with `forge_comments` offers a follow-up turn its reply."""

from types import SimpleNamespace

import pytest

from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from tests.unit.runner.follow.test_follower import following

__all__ = ["following"]


@pytest.mark.parametrize("has_comments", [True, False])
async def test_a_turn_and_its_retry_share_one_reply(following, has_comments):
    following.settings["forge_comments"] = has_comments
    following.restart()
    [commit] = await following.open()
    following.forge.set_check(commit, "unit", "failure")
    await following.poll()
    [record] = following.follower._store.records.values()
    [event] = record.turn_events
    origin = SimpleNamespace(pull=record.key, pull_event=event, start_by_ms=0)
    request = SimpleNamespace(origin=origin, prompt=b"")
    channel = Channel(following.folder, "follow-up")
    for _ in range(2):
        decision = await following.follower._decide_turn(channel, request)
        assert b"A check of its latest commit has failed" in decision.prompt
        assert (b"`cowboy pr comment" in decision.prompt) == has_comments
        assert channel.read_record(records.REPLYING_TURN) == (event if has_comments else "")
