"""A Redis that is unsafe, full, read-only or a Cluster is reported with its cause."""

import asyncio
import contextlib

import pytest
import redis

from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.servers.redis import RedisServer
from corral.local.stack.cowboy import DAEMON
from tests.contract.cowboy.test_doctor import doctor
from tests.contract.kit import AGENT, House, each_completed
from tests.harness.replication import certificates

MEGABYTE = b"x" * 1_000_000
INBOX = "scout:a2a:inbox"


def counting_agent(backend):
    source = {"reclaim_idle_ms": 600_000, "runner": {"kind": "exec", "command": ["wc", "-c"]}}
    return House(backend, only=("a2a",), changes={"a2a": source})


async def until_length(house, length):
    async def reached():
        return await house.admin("XLEN", INBOX) <= length

    await house.until_async(reached, "the inbox to be trimmed")


@contextlib.asynccontextmanager
async def second_server(house, settings):
    server = RedisServer(
        house.base / "second", house.server.binary, acl=house.topology.acl(),
        settings={"bind": LOOPBACK, **settings},
    )  # fmt: skip
    await asyncio.to_thread(server.start)
    try:
        yield server
    finally:
        await asyncio.to_thread(server.kill)


@pytest.mark.suite("ci")
async def test_the_doctor_reports_eviction_and_missing_persistence(one_backend):
    async with House(one_backend, only=("echo",)) as house, house.inside():
        await house.until_state("echo", "running")
        await house.admin("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "appendonly", "no")
        status, found = await doctor(house)
        assert (status, list(found)) == (1, ["redis persistence", "redis eviction"])
        assert "allkeys-lru" in found["redis eviction"]["text"]
        assert "appendonly no" in found["redis persistence"]["text"]
        assert await house.denials() == []


async def test_a_full_redis_is_reported_and_answered_entries_make_room(backend):
    async with counting_agent(backend) as house:
        await house.admin("XGROUP", "CREATE", INBOX, "cowboy", "0", "MKSTREAM")
        await house.admin("CONFIG", "SET", "maxmemory", "24mb")
        entries = []
        with contextlib.suppress(redis.OutOfMemoryError):
            while True:
                entries.append(await house.send("a2a", MEGABYTE))
        assert "OOM" in (await doctor(house))[1]["redis memory"]["text"]
        await house.start()
        await until_length(house, 0)
        for _ in range(30):  # more than maxmemory in all
            entries.append(await house.send("a2a", MEGABYTE))
            found = await house.until_answered("a2a", entries)
        each_completed(found, entries)
        assert await doctor(house) == (0, {})


async def leave_little_memory(house):
    # Latency tracking allocates a histogram at each command's first use.
    await house.admin("CONFIG", "SET", "latency-tracking", "no")
    memory = await house.admin("INFO", "memory")
    used = memory["used_memory"] - memory["mem_not_counted_for_evict"]
    await house.admin("CONFIG", "SET", "maxmemory", used + 150_000)


async def test_a_running_daemon_notices_that_memory_is_short(backend):
    async with counting_agent(backend) as house:
        await house.start()
        await house.until_state("a2a", "running")
        await leave_little_memory(house)  # no probe is sent before the first turn closes
        await house.until_answered("a2a", [await house.send("a2a", "small")])
        await until_length(house, 0)


@pytest.mark.parametrize("size", [300, 20_000])
async def test_answered_entries_make_room_before_redis_refuses_a_small_write(backend, size):
    """Producers need more memory than the daemon's poll, so they get OOM errors first."""
    async with counting_agent(backend) as house:
        await house.start()
        await house.until_answered("a2a", [await house.send("a2a", "x" * size) for _ in range(3)])
        await house.stop(DAEMON)  # Redis buffers its probe, which could take what is left
        await leave_little_memory(house)
        entry = await house.send("a2a", "x" * size)
        await house.start(DAEMON)
        await house.until_answered("a2a", [entry])
        await until_length(house, 0)


async def test_answered_entries_stay_while_redis_has_room(backend):
    async with counting_agent(backend) as house:
        await house.start()
        await house.until_answered("a2a", [await house.send("a2a", "x" * 20_000)])
        await house.until_status("a2a", open=0)
        await house.until_answered("a2a", [await house.send("a2a", "next")])
        assert await house.admin("XLEN", INBOX) == 2
        assert await house.admin("KEYS", "*probe*") == []


async def test_an_early_trim_keeps_an_entry_that_another_consumer_left_pending(one_backend):
    async with counting_agent(one_backend) as house:
        await house.start()
        await house.until_answered("a2a", [await house.send("a2a", "first")])
        await house.stop(DAEMON)
        (pending,) = await house.make_pending("a2a", 1)
        await house.start(DAEMON)
        await house.until_answered("a2a", [await house.send("a2a", MEGABYTE) for _ in range(6)])
        await until_length(house, 7)
        await house.claim_for("ghost", "a2a", [pending], idle_ms=600_000)
        each_completed(await house.until_answered("a2a", [pending]), [pending])


async def test_a_replica_is_not_mistaken_for_a_wrong_credential(backend):
    async with House(backend, only=("echo",)) as house, house.inside():
        await house.until_state("echo", "running")
        await house.admin("REPLICAOF", LOOPBACK, free_port())
        await house.until_status("echo", error_code="redis_not_now")
        _, found = await doctor(house)
        assert "read-only replica" in found["redis replication"]["text"]
        assert "read only replica" in found["poll echo"]["text"]
        assert "credential" not in str(found)
        await house.admin("REPLICAOF", "NO", "ONE")
        await house.until_answered("echo", [await house.send("echo", "again")])


async def test_cluster_is_refused_at_start(backend):
    cluster = {"cluster-enabled": "yes", "port": free_port(), "cluster-port": free_port()}
    async with House(backend, only=("echo",)) as house, second_server(house, cluster) as server:
        environment = {"COWBOY_REDIS_URL": f"unix://{server.socket}"}
        ended = await house.cowboy("run", AGENT, environment=environment)
        assert ended.status == 78
        assert "Redis Cluster is not supported" in ended.err


async def test_a_missing_ca_or_client_certificate_is_named(one_backend, tmp_path):
    tls = await asyncio.to_thread(certificates, tmp_path / "tls") | {"tls-port": free_port()}
    environment = {"COWBOY_REDIS_URL": f"rediss://{LOOPBACK}:{tls['tls-port']}"}
    async with House(one_backend, only=("echo",)) as house, second_server(house, tls):

        async def send():
            words = ("send", AGENT, "echo", "--content", "hello")
            return await house.cowboy(*words, identity="operator", environment=environment)

        assert "certificate verify failed" in (await send()).err
        environment["COWBOY_REDIS_CA_FILE"] = str(tls["tls-ca-cert-file"])
        assert "redis_cert_file" in (await send()).err
        environment["COWBOY_REDIS_CERT_FILE"] = str(tls["tls-cert-file"])
        environment["COWBOY_REDIS_KEY_FILE"] = str(tls["tls-key-file"])
        assert (await send()).status == 0


async def test_check_config_and_doctor_warn_about_commands(one_backend):
    commands = {"a2a": ["/no/such"], "chat": ["claude -p"], "echo": ["cat"]}
    changes = {name: {"runner": {"kind": "exec", "command": c}} for name, c in commands.items()}
    async with House(one_backend, only=tuple(commands), changes=changes) as house:
        checked = await house.cowboy(
            "check-config", f"{house.topology.config_dir}/scout/sources.json"
        )
        missing, unsplit = checked.err.splitlines()
        assert checked.status == 0
        assert missing.startswith("warning: sources.a2a.runner.command: /no/such: No such file")
        assert '["claude", "-p"]' in unsplit
        _, found = await doctor(house)
        warned = [name for name, one in found.items() if one["result"] == "warning"]
        assert warned == ["sources.a2a.runner.command", "sources.chat.runner.command"]
