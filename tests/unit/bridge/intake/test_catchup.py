"""Detection and admission of missed events, with a stub homeserver."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any

from corral.bridge.intake.catchup import AT_ONCE_MAX, CatchUp, Event, Options
from corral.bridge.intake.parsing.events import Invite
from corral.bridge.matrix.client import Problem
from corral.bridge.matrix.sync import News
from corral.bridge.ports import Forbidden, Unreachable
from corral.core.errors import StorageError

OWN = "@scout:x"
AGE_MAX_S = 900.0


def event(name: str, *, age: object = 0, sender: str = "@ada:x") -> dict[str, Any]:
    return {"event_id": name, "sender": sender, "room_id": "!r", "unsigned": {"age": age}}


@dataclass
class StubHomeserver:
    """Returns `answers` in turn, then empty syncs, and records its calls."""

    answers: list[News | Problem] = field(default_factory=list)
    since: list[str | None] = field(default_factory=list)
    admitted: list[list[str]] = field(default_factory=list)
    invited: list[Invite] = field(default_factory=list)
    faults: int = 0

    async def look(self, ghost: str, since: str | None) -> News | Problem:
        self.since.append(since)
        return self.answers.pop(0) if self.answers else News(f"p{len(self.since)}", [], [])

    async def admit(self, missed: Sequence[Event]) -> int:
        if self.faults:
            self.faults -= 1
            raise StorageError("no disk")
        self.admitted.append([one["event_id"] for one in missed])
        return len(missed)


def make_catch_up(host: StubHomeserver, ghosts: Sequence[str] = ("scout",)) -> CatchUp:
    options = Options(1.0, AGE_MAX_S, frozenset([OWN]))
    return CatchUp(host, ghosts, options, admit=host.admit, invited=host.invited.extend)


async def test_an_event_undelivered_by_the_next_sync_is_admitted_once() -> None:
    host = StubHomeserver([News("p1", [event("$lost"), event("$late")], [])])
    catch_up = make_catch_up(host)
    assert await catch_up.sync_once()
    assert host.admitted == []
    catch_up.record_delivered([event("$late")])
    for _ in range(3):
        assert await catch_up.sync_once()
    assert host.admitted == [["$lost"]]
    assert host.since == [None, "p1", "p2", "p3"]


async def test_delivered_events_are_skipped() -> None:
    host = StubHomeserver([News("p1", [event("$known")], [])])
    catch_up = make_catch_up(host)
    catch_up.record_delivered([event("$known"), "malformed", {"event_id": 7}])
    assert await catch_up.sync_once()
    assert await catch_up.sync_once()
    assert host.admitted == []


async def test_echoes_old_events_and_those_of_unknown_age_are_left_alone() -> None:
    limit_ms = int(AGE_MAX_S * 1000)
    strange = [
        event("$own", sender=OWN),
        event("$old", age=limit_ms + 1),
        event("$ageless", age=None),
        {**event("$no-unsigned"), "unsigned": []},
        {"sender": "@ada:x"},
        {**event("$x"), "event_id": 5},
    ]
    host = StubHomeserver([News("p1", [*strange, event("$limit", age=limit_ms)], [])])
    catch_up = make_catch_up(host)
    assert await catch_up.sync_once()
    assert await catch_up.sync_once()
    assert host.admitted == [["$limit"]]


async def test_a_homeserver_outage_loses_nothing() -> None:
    host = StubHomeserver([News("p1", [event("$lost")], []), Unreachable("no_answer")])
    catch_up = make_catch_up(host)
    assert await catch_up.sync_once()
    assert not await catch_up.sync_once()
    assert host.admitted == []
    assert await catch_up.sync_once()
    assert host.admitted == [["$lost"]]
    assert host.since == [None, "p1", "p1"]


async def test_a_ledger_outage_loses_nothing() -> None:
    host = StubHomeserver([News("p1", [event("$lost")], [])], faults=1)
    catch_up = make_catch_up(host)
    assert await catch_up.sync_once()
    assert not await catch_up.sync_once()
    assert await catch_up.sync_once()
    assert host.admitted == [["$lost"]]


async def test_a_position_that_the_homeserver_refuses_is_given_up() -> None:
    host = StubHomeserver([News("p1", [], []), Forbidden("m_unknown_pos")])
    catch_up = make_catch_up(host)
    assert await catch_up.sync_once()
    assert not await catch_up.sync_once()
    assert await catch_up.sync_once()
    assert host.since == [None, "p1", None]


async def test_events_are_admitted_in_batches() -> None:
    many = [event(f"${number}") for number in range(AT_ONCE_MAX + 1)]
    host = StubHomeserver([News("p1", many, [])])
    catch_up = make_catch_up(host)
    assert await catch_up.sync_once()
    assert await catch_up.sync_once()
    assert [len(one) for one in host.admitted] == [AT_ONCE_MAX, 1]


async def test_invitations_are_passed_on() -> None:
    host = StubHomeserver([News("p1", [], [("!room", "@ada:x")])])
    assert await make_catch_up(host).sync_once()
    assert host.invited == [Invite("", "!room", "@ada:x", "scout")]
