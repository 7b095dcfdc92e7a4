"""Projects, modes and costs between Matrix rooms and an ACP agent, through every service."""

import json

import aiohttp
import nio
import pytest
import pytest_asyncio

from corral.bridge.ledger.database import connection
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.servers.wait import until_async
from corral.local.stack.bridge import BRIDGE
from corral.local.stack.cowboy import RUNNER
from corral.local.stack.gateway import SOURCE
from tests.contract.agents import create_repository, git
from tests.crash.test_chain_acp import GHOST, AcpChain, Room
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.nio_person import NioPerson, ok
from tests.harness.bridge.webhook_sender import SECRET, write_secret
from tests.harness.chain.stack import AGENT, PATIENCE_S

pytestmark = pytest.mark.asyncio(loop_scope="module")
MAKE_DUE = "UPDATE bridge_schedules SET next_at = now(), wake_at = now() RETURNING true"


class ProjectChain(AcpChain):
    def _edit(self, sources):
        super()._edit(sources)
        self.shop = self.base / "shop"
        project = create_repository(self.shop, report="committed")
        sources["sources"][SOURCE]["runner"]["projects"] = {"shop": project}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def chain():
    ready_to_start()
    async with ProjectChain() as made:
        yield made


@pytest_asyncio.fixture(loop_scope="module")
async def ann(chain):
    """The room's admin."""
    async with NioPerson(chain.person.url, "ann") as person:
        yield Room(person, await person.room(GHOST, preset=nio.RoomPreset.public_chat))


@pytest_asyncio.fixture(loop_scope="module")
async def bob(chain, ann):
    async with NioPerson(chain.person.url, "bob") as person:
        ok(await person.client.join(ann.id))
        yield Room(person, ann.id)


async def test_the_clone_survives_a_kill_and_new_but_not_a_guest(chain, ann):
    earlier = await ann.person.say(ann.id, "a message to quote")
    await ann.final("echo: a message")
    await ann.ask("!project shop write report.md changed", reply_to=earlier)
    await ann.final("in its own clone")
    await chain.kill(RUNNER)
    assert "runner" in (await chain.run("corral", "clones", status=1))["unavailable"][AGENT]
    await chain.start(RUNNER)
    await ann.ask("sh echo after the kill: $(cat report.md)")
    await ann.final("after the kill: changed")
    await ann.ask("!new sh echo after new: $(cat report.md)")
    assert "keeps the previous one's clone" in (await ann.final("after new: changed"))["body"]
    await ann.ask("!new")
    await ann.ask("!new sh echo twice: $(cat report.md) in $PWD")
    path = (await ann.final("twice: changed"))["body"].split()[-1]
    listed = {clone["path"]: clone for clone in (await chain.run("corral", "clones"))["clones"]}
    assert (listed[path]["project"], listed[path]["work"]) == ("shop", "1 uncommitted change")
    async with NioPerson(chain.person.url, "guest") as guest:
        ok(await guest.client.join(ann.id))
        await Room(guest, ann.id).ask("sh echo the guest: $(cat report.md)")
        await ann.final("the guest: committed")


async def test_a_group_names_its_senders_and_guards_its_mode(ann, bob):
    await bob.ask("notes")
    await ann.final(f"is from {bob.person.user_id}")
    await ann.ask("!mode plan")
    await ann.final("The mode is now")
    await bob.ask("!new !mode default")
    await ann.final(f"Only {ann.person.user_id}")
    await ann.ask("!mode default")
    await ann.sees("is now **Default")
    await bob.ask("!mode plan")
    await ann.ask("!mode default")  # as the room's admin
    await bob.ask("config")
    await ann.final("small default")


async def test_a_direct_chat_names_nobody(ann):
    await ann.ask("notes")
    await ann.final("no notes")


async def test_a_cancelled_job_has_its_cost(chain, ann):
    asked = await ann.ask("wait never")
    await ann.sees("Wait for never")
    await ann.ask("!cancel")

    async def ended():
        return [job for job in await chain.jobs(asked) if job["terminal_at"]]

    (job,) = await until_async(ended, PATIENCE_S, "the job to end")
    assert (job["reason"], job["cost"]) == ("task_canceled", 0.25)


async def test_the_doctor_warns_that_several_people_share_the_agent(chain):
    checks = (await chain.run("a2a-bridge", "doctor"))["checks"]
    assert ("warning", "agent_shared") in [(check["level"], check["code"]) for check in checks]


async def test_schedules_and_webhooks_work_in_a_project_and_leave_the_room_alone(chain, ann):
    await ann.ask("!project shop write report.md changed")
    await ann.ask("!new !project default")
    await ann.final("is in no project")
    port = free_port()
    common = {"agent": AGENT, "room": ann.id, "project": "shop"}
    hook = {"auth": "bearer", "secret_file": str(write_secret(chain.base)), "prompt": "Look."}
    nightly = {"when": "every 24h", "prompt": "sh echo nightly: $(cat report.md)"}
    await chain.restart_bridge(
        webhooks={"ci": common | hook}, webhook_port=port, schedules={"nightly": common | nightly}
    )
    url, headers = f"http://{LOOPBACK}:{port}/hooks/ci", {"Authorization": f"Bearer {SECRET}"}
    async with aiohttp.ClientSession() as http, http.post(url, json={}, headers=headers) as sent:
        assert sent.status == 202
    assert "**shop**" in (await ann.final("echo: Look."))["body"]
    async with connection(chain.ledger) as ledger:
        await until_async(lambda: ledger.fetchval(MAKE_DUE), PATIENCE_S, "the schedule")
    await ann.final("nightly: committed")
    await ann.ask("!new !project")
    assert "is in no project" in (await ann.final("Choose one with"))["body"]


async def test_two_threads_change_one_file_at_once(chain, ann):
    agents = json.loads(chain.bridge.config_file.read_text())["agents"]
    await chain.restart_bridge(agents={AGENT: agents[AGENT] | {"context": "thread"}})
    roots = {}
    for word in ("first", "second"):
        roots[word] = await ann.ask(f"!project shop write report.md {word}")
    await ann.person.until(lambda: len(ann.posts("own clone")) == 2, "both clones")
    for word, root in roots.items():
        await ann.ask(f"sh echo {word} has $(cat report.md)", thread=root)
        await ann.final(f"{word} has {word}")
    assert git(chain.shop, "status", "--porcelain") == ""
    assert "internal error" not in chain.log_of(BRIDGE)
