"""Paging returns every event after a sync position, or fails."""

from types import SimpleNamespace

import pytest

from corral.bridge.account.timeline import Span, TimelineReader
from corral.bridge.matrix.api import BadResponseError

EVENTS = [{"event_id": f"${number}"} for number in range(60)]


def build_reader(find_page, since=30):
    """`find_page` maps `from` and `limit` to events and the next token. `to` has no effect."""

    async def request(_method, _path, **query):
        events, token = find_page(int(query.get("from", len(EVENTS))), int(query["limit"]))
        return {"chunk": events[::-1], "end": str(token) if token else None}

    account = SimpleNamespace(request=request, user_id="@bot:example.org")
    span = Span(str(since), "60", is_restored=False, first_sync_age_s=60, sync_age_s=1)
    return TimelineReader(account, "!room", span)


def read_sync(reader):
    return reader.read_events({"events": EVENTS[40:], "limited": True, "prev_batch": "40"})


def read_page(start, limit):
    first = max(start - limit, 0)
    return EVENTS[first:start], first


def read_overlapping_page(start, limit):
    events, first = read_page(start, limit)
    return events, first + 1 if first else None


each_read = pytest.mark.parametrize("read", [read_sync, TimelineReader.read_gap])


@each_read
@pytest.mark.parametrize(
    "find_page",
    [
        pytest.param(lambda *_: (EVENTS[30:40], 35), id="same token"),
        pytest.param(lambda *_: (EVENTS[30:40], 30), id="token of the position"),
        pytest.param(lambda start, _: (EVENTS[30:40], start + 100), id="new tokens"),
        pytest.param(lambda _, limit: read_page(60, limit), id="always the newest"),
    ],
)
async def test_a_repeated_page_is_an_error(read, find_page):
    with pytest.raises(BadResponseError, match="repeated"):
        await read(build_reader(find_page))


@each_read
@pytest.mark.parametrize("find_page", [read_page, read_overlapping_page])
async def test_a_walk_ends_at_a_position_that_the_server_ignores(read, find_page):
    for since in (1, 10, 11, 30, 39):
        events = await read(build_reader(find_page, since))
        assert events == [event | {"room_id": "!room"} for event in EVENTS[since:]]
