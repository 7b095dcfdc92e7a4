"""No message runs again after Redis or the ledger is restored from an older copy."""

import shutil

import pytest

from tests.contract.cowboy.test_rollback import answered, slow_reclaim
from tests.contract.kit import AGENT, House

pytestmark = pytest.mark.suite("quick")


@pytest.fixture
async def house(one_backend):
    async with House(one_backend, **slow_reclaim("echo")) as made:
        yield made


async def dump_keys(house):
    return {key: await house.admin("DUMP", key) for key in await house.admin("KEYS", "*")}


async def restore_keys(house, dumps):
    await house.admin("FLUSHALL")
    for key, dump in dumps.items():
        await house.admin("RESTORE", key, 0, dump)


async def serve(house, *entries):
    """Run the daemon until it has closed these turns, and return their outcomes."""
    async with house.inside():
        await house.until_state("echo", "running")
        return await answered(house, "echo", entries) if entries else []


@pytest.mark.parametrize("kept", [0, 1], ids=["before-the-first-start", "after-a-reply"])
async def test_an_older_redis_gets_a_notice_for_each_lost_reply(house, kept):
    entries = [await house.send("echo", "kept") for _ in range(kept)]
    if entries:
        await serve(house, *entries)
    entries.append(await house.send("echo", "lost"))
    older = await dump_keys(house)
    await serve(house, *entries)
    await restore_keys(house, older)
    assert await serve(house, *entries) == [*["completed"] * kept, "reply_lost"]


async def test_an_older_redis_after_an_empty_one_starts_no_second_turn(house):
    await serve(house)
    entry = await house.send("echo", "once")
    older = await dump_keys(house)
    await serve(house, entry)
    await restore_keys(house, {})
    await serve(house)
    await restore_keys(house, older)
    assert await serve(house, entry) == ["reply_lost"]
    assert house.ledger_rows("SELECT count(*) FROM turns") == [(1,)]


@pytest.mark.parametrize("reason", ["older copy", "served by ledger"])
async def test_an_older_or_another_ledger_is_blocked(house, tmp_path, reason):
    state = house.topology.ledger(AGENT).parent
    await serve(house)
    shutil.copytree(state, tmp_path / "older")
    if reason == "older copy":
        await serve(house, await house.send("echo", "once"))
        shutil.rmtree(state)
        shutil.copytree(tmp_path / "older", state)
    else:
        await house.admin("HSET", f"{AGENT}:echo:ledger", "uuid", "another")
    await house.send("echo", "waits")
    async with house.inside():
        status = await house.until_state("echo", "blocked", "running")
    assert (status["state"], status["turns"]) == ("blocked", {})
    assert reason in status["reason"]
