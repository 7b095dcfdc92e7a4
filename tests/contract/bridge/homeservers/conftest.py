"""Fixtures: the conversation deployment, behind a proxy that imitates other homeservers."""

import asyncio
import contextlib
import shutil

import aiohttp
import pytest_asyncio
from aiohttp.test_utils import RawTestServer

from corral.bridge.doctor.collect import diagnose
from corral.core.diagnosis.findings import Level
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.stack.topology import passable_base
from tests.contract.bridge.conversation.conftest import alice, bob, direct, group  # noqa: F401
from tests.contract.bridge.conversation.deployment import Deployment
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.quirks import PERMANENT, QuirkProxy


class QuirkyDeployment(Deployment):
    def __init__(self, folder, **changes):
        super().__init__(folder, **{"txn_conflict": "reject", "catch_up_interval_s": 0.3} | changes)
        self.inbound_port = free_port()
        self.registration = self.stack.homeserver.options.registrations[0]
        self.registration["url"] = f"http://{LOOPBACK}:{self.inbound_port}"
        del self.registration["io.element.msc4190"]
        self.stack.homeserver.write()

    @contextlib.asynccontextmanager
    async def running(self):
        async with aiohttp.ClientSession() as http:
            self.proxy = QuirkProxy(http, self.url, self.stack.settings)
            sender = asyncio.create_task(self.proxy.deliver_forever())
            try:
                async with (
                    RawTestServer(self.proxy.receive, port=self.inbound_port),
                    super().running(),
                ):
                    yield self
            finally:
                sender.cancel()

    async def _forward(self, request):
        return await self.proxy.forward(request)

    async def problems(self):
        """The codes of the doctor's warnings and faults."""
        findings = await diagnose(self.stack.settings)
        return {finding.code for finding in findings if finding.level is not Level.OK}

    async def warnings(self):
        async with self.http.get(f"{self.stack.settings.appservice_url}/readyz") as response:
            return (await response.json()).get("warnings", [])


@contextlib.contextmanager
def scratch_folder():
    ready_to_start()
    folder = passable_base("servers-")
    try:
        yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def deployment():
    with scratch_folder() as folder:
        async with QuirkyDeployment(folder).running() as running:
            yield running


@pytest_asyncio.fixture(loop_scope="session")
async def bridge(deployment):
    deployment.received.clear()
    logged = len(deployment.log())
    yield deployment
    deployment.proxy.quirks = set(PERMANENT)
    deployment.finish()
    print(deployment.log()[logged:])  # noqa: T201  shown when the test fails
