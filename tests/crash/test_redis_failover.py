"""cowboy, the gateway and the operator's commands follow Sentinel through killed primaries.

Run with `-s` to see the recovery times. CORRAL_FAILOVERS sets the number of seeds.
"""

import asyncio
import contextlib
import itertools
import random
import statistics
import time
from collections import Counter
from dataclasses import replace

import pytest

from corral.bridge.ports import Submission, Task, TaskState
from corral.core.redis import urls
from corral.core.wire.waits import Wait
from corral.cowboy.streams import admin
from corral.cowboy.streams.connection import RedisFault
from corral.local.servers.wait import at
from corral.local.stack.cowboy import DAEMON
from tests.contract.cowboy.test_doctor import doctor
from tests.contract.kit import AGENT, PAIRS, House
from tests.harness import replication
from tests.harness.gateway_process import SOURCE, GatewayProcess
from tests.harness.replication import FAILOVERS, PATIENCE_S, SENTINEL_PASSWORD, call

pytestmark = pytest.mark.timeout(120 + 30 * FAILOVERS)
SOURCES = ("a2a", "chat")  # one acknowledges at dispatch, the other with the reply
CLIENTS = ("ann", "bob")  # of the gateway
in_thread = asyncio.to_thread


class Site:
    """An agent that logs each start and echoes, behind a replicated Redis."""

    def __init__(self, backend, folder, min_replicas, tls, replicas):
        self.log = folder / "starts"
        runner = {"kind": "exec", "command": ["tee", "-a", str(self.log)]}
        self.house = House(
            backend,
            only=(*SOURCES, SOURCE),
            changes={name: {"runner": runner} for name in (*SOURCES, SOURCE)},
        )
        acl = self.house.topology.acl()
        if backend.server == "valkey":
            acl = [line.replace("+wait", "+wait +waitaof") for line in acl]
        self.redis = replication.ReplicatedRedis(
            self.house.base, self.house.server.binary, acl, tls, replicas
        )
        self.min_replicas = min_replicas
        self.accepted = []
        self.stopping = False

    def environment(self, prefix="COWBOY"):
        settings = {
            "URL": self.redis.url,
            "SENTINEL_PASSWORD": SENTINEL_PASSWORD,
            "MIN_REPLICAS": self.min_replicas,
        }
        if tls := self.redis.tls:
            settings["CA_FILE"] = tls["tls-ca-cert-file"]
            settings["CERT_FILE"], settings["KEY_FILE"] = tls["tls-cert-file"], tls["tls-key-file"]
        return {f"{prefix}_REDIS_{name}": str(value) for name, value in settings.items()}

    def starts(self):
        return Counter(self.log.read_text().split())

    async def outbox(self, source):
        rows = await in_thread(
            call, self.redis.primary, "XRANGE", f"scout:{source}:outbox", "-", "+"
        )
        return [(f[b"message_id"].decode(), f[b"outcome"].decode()) for _, f in rows]

    async def until_outbox(self, source, wanted):
        async def complete():
            return set(wanted) <= set(await self.outbox(source))

        await self.house.until_async(complete, f"the replies of {source}", PATIENCE_S)
        await self.house.until_status(source, open=0)
        assert await self.outbox(source) == wanted

    async def send_command(self, name, **changes):
        words = ("send", AGENT, "a2a", "--content", f"{name}\n", "--message-id", name)
        environment = self.environment() | changes
        return await self.house.cowboy(*words, identity="operator", environment=environment)

    async def produce(self, source):
        """Send as `cowboy send` does, and retry each message until it is accepted."""
        login = self.house.topology.source_login(AGENT, source)
        endpoint = replace(
            urls.parse(self.redis.url), username=login.username, password=login.password,
            sentinel_password=SENTINEL_PASSWORD, min_replicas=self.min_replicas,
        )  # fmt: skip
        config, sent = self.house.config(source), []
        while True:
            name = f"{source}-{len(sent)}"
            with contextlib.suppress(RedisFault, admin.UncertainSendError):
                await admin.send(endpoint, config, admin.Message(f"{name}\n".encode(), name))
                sent.append(name)
                self.accepted.append(name)
                if self.stopping:
                    return sent
            await at(time.monotonic() + 0.04)

    async def ask_gateway(self, agents, client):
        for n in itertools.count():
            await self._ask(agents, f"{client}-{n}")
            if self.stopping:
                return

    async def _ask(self, agents, name):
        async def ended():
            task = await agents.send(Submission(AGENT, name, name, None, f"{name}\n", "@a:b.test"))
            return isinstance(task, Task) and task.view.state is TaskState.COMPLETED and task.view

        view = await self.house.until_async(ended, f"the reply to {name}", PATIENCE_S)
        assert view.text.strip() == name
        self.accepted.append(name)

    async def progress(self, count, senders=SOURCES):
        """Wait until so many more runs have started for each sender."""

        def counts():
            return Counter(n.partition("-")[0] for n in self.starts()) if self.log.exists() else {}

        before = Counter(counts())
        await self.house.until(
            lambda: all(counts().get(s, 0) >= before[s] + count for s in senders),
            "new runs",
            PATIENCE_S,
        )


@contextlib.asynccontextmanager
async def running(backend, folder, min_replicas, tls=None, replicas=1):
    site = Site(backend, folder, min_replicas, tls, replicas)
    async with site.house:
        try:
            await in_thread(site.redis.start)
            site.house.supervisor.services[DAEMON].environment.update(site.environment())
            await site.house.start()
            yield site
        finally:
            await in_thread(site.redis.stop)


async def fail_over(site, seed):
    """Return the seconds until promotion, and from the replica's return until runs start."""
    rng = random.Random(seed)
    # Two more runs need a reply in between. Otherwise the gateway could back off through every
    # short time in which Redis is up.
    await site.progress(2, CLIENTS)
    await site.progress(rng.randint(3, 8))
    await at(time.monotonic() + rng.uniform(0, 0.05))
    if rng.random() < 0.7:
        await in_thread(site.redis.cut_replication)
        await at(time.monotonic() + rng.uniform(0, 0.3))
    killed = time.monotonic()
    await in_thread(site.redis.fail_over)
    promoted = time.monotonic()
    await in_thread(site.redis.start_replica)
    restored = time.monotonic()
    await site.progress(1)
    return promoted - killed, time.monotonic() - restored


@pytest.mark.variant
@pytest.mark.parametrize("backend", PAIRS, ids=str)
async def test_with_replica_acknowledgement_each_message_has_one_reply(backend, tmp_path, seed):
    seeds = range(seed + PAIRS.index(backend), seed + FAILOVERS, len(PAIRS))
    async with running(backend, tmp_path, 1) as site:
        gateway = GatewayProcess(site.house.base / "gateway", site.house.topology, AGENT)
        gateway.environ |= site.environment("GATEWAY")
        gateway.start()
        try:
            async with gateway.client() as agents, asyncio.TaskGroup() as group:
                await site._ask(agents, "first")
                producers = {name: group.create_task(site.produce(name)) for name in SOURCES}
                for client in CLIENTS:
                    group.create_task(site.ask_gateway(agents, client))
                times = [await fail_over(site, one) for one in seeds]
                site.stopping = True
        finally:
            gateway.kill()
        for source, producer in producers.items():
            await site.until_outbox(source, [(name, "completed") for name in producer.result()])
        assert site.starts() == Counter(site.accepted)
        assert "redis_rolled_back" not in site.house.log()
        used = await in_thread(call, site.redis.primary, "INFO", "commandstats")
        assert used["cmdstat_waitaof" if backend.server == "valkey" else "cmdstat_wait"]["calls"]
    promotion_s, resume_s = map(statistics.median, zip(*times, strict=True))
    print(  # noqa: T201
        f"\n{backend}: {len(times)} failovers, {len(site.accepted)} messages; median "
        f"{promotion_s:.1f} s to promote, {resume_s:.1f} s to resume once a replica is back"
    )


@pytest.mark.parametrize("cowboy", ["stopped", "running"])
async def test_a_planned_failover_loses_no_task_of_the_gateway(cowboy, tmp_path, seed):
    """One replica confirms the writes, and Sentinel promotes the other."""
    rng = random.Random(seed)
    async with running(rng.choice(PAIRS), tmp_path, 1, replicas=2) as site:
        gateway = GatewayProcess(site.house.base / "gateway", site.house.topology, AGENT)
        gateway.environ |= site.environment("GATEWAY")
        gateway.start()
        tasks = {}

        async def publish(count):
            for name in [f"t-{len(tasks) + n}" for n in range(count)]:
                message = Submission(AGENT, name, name, None, f"{name}\n", "@a:b.test")
                tasks[name] = message
                await until_task(message, "published", lambda view: view.wait is not Wait.DELIVERY)

        async def until_task(message, what, condition):
            async def reached():
                task = await agents.send(message)
                return isinstance(task, Task) and condition(task.view) and task.view

            return await site.house.until_async(reached, f"a {what} task", PATIENCE_S)

        try:
            async with gateway.client() as agents:
                await site._ask(agents, "first")
                if cowboy == "stopped":
                    await site.house.stop(DAEMON)
                await publish(rng.randint(1, 10))
                await in_thread(site.redis.cut_replication)
                await publish(rng.randint(1, 10))
                await in_thread(site.redis.switch_over)
                await publish(rng.randint(0, 5))
                if cowboy == "stopped":
                    await site.house.start(DAEMON)
                ends = {TaskState.COMPLETED, TaskState.FAILED}
                for name, message in tasks.items():
                    view = await until_task(message, "finished", lambda view: view.state in ends)
                    lost = cowboy == "running" and "lost the reply" in view.text
                    assert lost or view.text.strip() == name
        finally:
            gateway.kill()
        assert site.starts() == Counter(["first", *tasks])


async def test_over_mutual_tls_and_without_acknowledgement_a_lost_reply_is_reported(tmp_path):
    tls = await in_thread(replication.certificates, tmp_path / "tls")
    async with running(PAIRS[0], tmp_path, 0, tls) as site:
        assert (await site.send_command("kept")).status == 0
        await site.until_outbox("a2a", [("kept", "completed")])
        status, found = await doctor(site.house, environment=site.environment())
        assert (status, list(found)) == (0, ["redis replication"])
        for change, cause in (
            ({"COWBOY_REDIS_SENTINEL_PASSWORD": "wrong"}, "redis_sentinel_password"),
            ({"COWBOY_REDIS_URL": site.redis.url + "x"}, "no primary of that name"),
            ({"COWBOY_REDIS_KEY_FILE": str(tmp_path / "tls/ca.key")}, "a matching, unencrypted"),
        ):
            refused = await site.send_command("never", **change)
            assert (refused.status, cause in refused.err) == (69, True), refused.err

        await in_thread(site.redis.sentinels[0].kill)
        await in_thread(site.redis.cut_replication)
        unconfirmed = await site.send_command(
            "lost", COWBOY_REDIS_MIN_REPLICAS="1", COWBOY_REDIS_REPLICA_TIMEOUT_MS="100"
        )
        assert "a failover may lose it: 0 of 1 replicas" in unconfirmed.err
        await site.until_outbox("a2a", [("kept", "completed"), ("lost", "completed")])
        await in_thread(site.redis.fail_over)
        for name in ("lost", "new"):
            assert (await site.send_command(name)).status == 0
        wanted = [("kept", "completed"), ("lost", "reply_lost"), ("new", "completed")]
        await site.until_outbox("a2a", wanted)
        assert site.starts() == {"kept": 1, "lost": 1, "new": 1}
