"""Batches of replies and acknowledgements (settlements) with several parts.

A batch writes its deduplication keys in one step. Each key names its own entry, even if other parts
fail. `test_consumer.py` covers single parts.
"""

from corral.cowboy.streams import connection
from corral.cowboy.streams.consumer import SETTLE_MAX
from tests.contract.cowboy.streams.test_consumer import DEAD, OUTBOX, answer, attached
from tests.contract.kit import Backend, House


async def test_each_marker_names_its_own_entry(every_backend: Backend) -> None:
    """Known ones between new ones, asked for in another order."""
    async with House(every_backend, only=("echo",)) as house, attached(house) as one:
        first = await one.settle(answer("t1"), answer("t3"))
        both = await one.settle(*(answer(f"t{n}") for n in (4, 3, 2, 1)))
        added = {one_of.outbox_id: one_of.turn_id for one_of in await house.outbox("echo")}
        names = ["t1", "t3", *(f"t{n}" for n in (4, 3, 2, 1))]
        for name, (outbox_id, _) in zip(names, first.effects + both.effects, strict=True):
            assert isinstance(outbox_id, bytes)
            assert added[outbox_id.decode()] == name
            assert await house.admin("HGET", one.config.replies_key, name) == outbox_id
        assert len(added) == 4


async def test_a_dead_letter_is_added_once_while_the_outbox_refuses(
    backend: Backend,
) -> None:
    """The dead letter is in, the outbox refuses: the letter must not be added again."""
    async with House(backend, only=("echo",)) as house, attached(house) as one:
        await house.admin("SET", OUTBOX, "not a stream")
        parts = (answer("t1:dead", dead=True), answer("t1"), answer("t2:dead", dead=True))
        settled = await one.settle(*parts)
        letter, fault, other = (found[0] for found in settled.effects)
        assert isinstance(fault, connection.Refused)
        assert sorted(await one.settler.deduplication_keys()) == ["t1:dead", "t2:dead"]
        await house.admin("DEL", OUTBOX)
        again = await one.settle(*parts)
        assert [again.effects[0][0], again.effects[2][0]] == [letter, other]
        assert (await house.admin("XLEN", DEAD), await house.admin("XLEN", OUTBOX)) == (2, 1)


async def test_a_full_settlement_is_done_whole(every_backend: Backend) -> None:
    """As many effects as one settlement may carry, then all of their markers at once."""
    names = [f"t{number}" for number in range(SETTLE_MAX)]
    async with House(every_backend, only=("echo",)) as house, attached(house) as one:
        settled = await one.settle(*map(answer, names))
        assert len({found[0] for found in settled.effects}) == SETTLE_MAX
        assert set(await one.settler.deduplication_keys()) == set(names)
        assert await house.admin("XLEN", OUTBOX) == SETTLE_MAX
