"""Redis restarts with older data: every sender gets a reply or notice, and no turn runs twice."""

import pytest

from corral.local.agents.scripted import prompt_for
from corral.local.stack.cowboy import DAEMON, REDIS
from tests.contract.cowboy.test_doctor import doctor
from tests.contract.kit import AGENT, House, only_answer


async def snapshot(house):
    await house.admin("SAVE")


async def restore(house):
    """Kill Redis and start it from the snapshot instead of its append-only file."""
    await house.slay(REDIS)
    config = house.server.config_file
    config.write_text(config.read_text() + "appendonly no\n")
    await house.start(REDIS)
    await house.close()


async def answered(house, source, entries):
    """Wait until the ledger has closed the turns, and return each entry's only outcome."""
    await house.until_answered(source, entries)
    await house.until_quiet(source)
    await house.until_status(source, open=0)
    found = await house.by_entry(source)
    return [only_answer(found, entry).outcome for entry in entries]


def slow_reclaim(source):
    return {"only": (source,), "changes": {source: {"reclaim_idle_ms": 600_000}}}


@pytest.mark.parametrize("source", ["a2a", "chat"], ids=["ack-at-dispatch", "ack-at-reply"])
async def test_only_lost_replies_get_a_notice(backend, source):
    async with House(backend, **slow_reclaim(source)) as house:
        await house.start()
        entries = [await house.send(source, "kept")]
        await answered(house, source, entries)
        await house.stop(DAEMON)
        entries += [await house.send(source, f"lost {n}", sender=f"s{n}") for n in range(3)]
        await snapshot(house)
        await house.start(DAEMON)
        entries.append(await house.send(source, prompt_for(b"not in the snapshot", action="exit")))
        await answered(house, source, entries)
        for _ in range(2):  # the second rollback loses the notices
            await restore(house)
            outcomes = await answered(house, source, entries)
            assert outcomes == ["completed", *["reply_lost"] * 3, "exit_nonzero"]
        assert only_answer(await house.by_entry(source), entries[2]).fields[b"sender"] == b"s1"
        await house.slay(DAEMON)
        await house.start(DAEMON)
        entries.append(await house.send(source, "afterwards"))
        assert await answered(house, source, entries) == [*outcomes, "completed"]
        assert await house.events(source) == ["redis_rolled_back"] * 2
        assert len(house.starts()) == len(entries)


async def test_a_snapshot_older_than_the_first_start_and_a_kill_during_recovery(one_backend):
    arms = {DAEMON: {1: ("cowboy.replying.committed:1=self",)}}
    async with House(one_backend, **slow_reclaim("a2a"), arms=arms) as house:
        entries = [await house.send("a2a", f"{n}") for n in range(3)]
        await snapshot(house)
        await house.start()
        assert await answered(house, "a2a", entries) == ["completed"] * 3
        await house.stop(DAEMON)
        await restore(house)
        await house.start(DAEMON)
        assert await answered(house, "a2a", entries) == ["reply_lost"] * 3
        assert house.kills() == ["cowboy.replying.committed"]
        assert len(house.starts()) == 3
        explained = await house.cowboy("explain", AGENT, entries[0], identity="operator")
        assert "a Redis rollback lost the reply" in explained.out
        assert "redis_rolled_back" in (await doctor(house))[1]["anomalies a2a"]["text"]


async def test_a_snapshot_restored_after_redis_came_back_empty(one_backend):
    async with House(one_backend, **slow_reclaim("a2a")) as house:
        await house.start()
        await house.until_state("a2a", "running")
        await house.stop(DAEMON)
        entries = [await house.send("a2a", f"{n}") for n in range(3)]
        await snapshot(house)
        await house.start(DAEMON)
        await answered(house, "a2a", entries)
        await house.admin("FLUSHDB")
        await house.until_status("a2a", incarnation=2, state="running")
        await restore(house)
        assert await answered(house, "a2a", entries) == ["reply_lost"] * 3
        assert len(house.starts()) == 3


async def test_a_rollback_during_a_run_is_recorded_and_the_reply_arrives(one_backend):
    async with House(one_backend, **slow_reclaim("a2a")) as house:
        await house.start()
        await house.until_state("a2a", "running")
        await snapshot(house)
        entry = await house.send("a2a", prompt_for(b"", action="hang"))

        async def acknowledged():
            return house.ledger_rows("SELECT ack FROM turns") == [("acked",)]

        await house.until_async(acknowledged, "the entry to be acknowledged")
        await restore(house)
        await house.finish(entry)
        assert await answered(house, "a2a", [entry]) == ["completed"]
        assert await house.events("a2a") == ["redis_rolled_back"]
        assert len(house.starts()) == 1


async def test_a_write_that_redis_refused_is_not_a_rollback(one_backend):
    quiet = {"reclaim_idle_ms": 600_000, "block_ms": 5_000}  # so that the reply is refused first
    async with House(one_backend, only=("a2a",), changes={"a2a": quiet}) as house:
        await house.start()
        entry = await house.send("a2a", prompt_for(b"", action="hang"))
        await house.until(house.starts, "the agent to start")
        await house.until_quiet("a2a")
        await house.admin("CONFIG", "SET", "min-replicas-to-write", 1)
        await house.finish(entry)
        await house.until_status("a2a", healthy=False, turns={"replying": 1})
        await house.admin("CLIENT", "KILL", "USER", "agent-scout")
        await house.admin("CONFIG", "SET", "min-replicas-to-write", 0)
        assert await answered(house, "a2a", [entry]) == ["completed"]
        assert await house.events("a2a") == []


async def test_explain_tells_a_lost_reply_from_a_trimmed_one(one_backend):
    async with House(one_backend, **slow_reclaim("echo")) as house, house.inside():

        async def explain(entry):
            turn = f"{AGENT}.echo.1.{entry}"
            return (await house.cowboy("explain", AGENT, turn, identity="operator")).out

        entry = await house.send("echo", "hello")
        await answered(house, "echo", [entry])
        await house.admin("XTRIM", "scout:echo:outbox", "MAXLEN", 0)
        assert "has been trimmed" in await explain(entry)
        await house.admin("DEL", "scout:echo:outbox")
        assert "Redis has lost" in await explain(entry)
        await answered(house, "echo", [await house.send("echo", "in a new outbox")])
        assert "Redis has lost" in await explain(entry)


async def test_an_outbox_that_its_reader_trimmed_is_not_a_rollback(one_backend):
    async with House(one_backend, only=("echo",)) as house, house.inside():
        await answered(house, "echo", [await house.send("echo", "read and trimmed")])
        await house.admin("XTRIM", "scout:echo:outbox", "MAXLEN", 0)
        await house.admin("HSET", "scout:echo:ledger", "sequence", 1)  # forces the comparison
        await house.admin("CLIENT", "KILL", "USER", "agent-scout")
        await answered(house, "echo", [await house.send("echo", "next")])
        assert len(await house.outbox("echo")) == 1
        assert await house.events("echo") == []
