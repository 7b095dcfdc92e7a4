"""Late output between an ACP agent and a Matrix room, with a kill at each hop."""

import asyncio
import uuid

import pytest
import pytest_asyncio

from corral.bridge import crashpoints
from corral.bridge.ledger.database import connection
from corral.local.servers.wait import until_async
from corral.local.stack.bridge import BRIDGE
from corral.local.stack.cowboy import DAEMON, RUNNER
from corral.local.stack.gateway import GATEWAY, SOURCE
from tests.crash.test_chain_acp import GHOST, AcpChain, room
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.chain.stack import PATIENCE_S

__all__ = ["room"]
pytestmark = pytest.mark.asyncio(loop_scope="module")
KILLS = [
    (RUNNER, "runner.late.stored"),
    (DAEMON, "cowboy.late.committed"),
    (DAEMON, "cowboy.outbox.added"),
    (GATEWAY, "gateway.late.committed"),
    (BRIDGE, crashpoints.LATE_LISTED),
    (BRIDGE, crashpoints.LATE_ADMITTED),
    (BRIDGE, crashpoints.TASK),
    (BRIDGE, crashpoints.REPLY_SENT),
]


class LateChain(AcpChain):
    def _edit(self, sources):
        super()._edit(sources)
        sources["sources"][SOURCE]["late_output"] = True

    async def query(self, statement, *values):
        async with connection(self.ledger) as made:
            return await made.fetch(statement, *values)

    async def late_jobs(self, room, count):
        """Wait until the room has this many late jobs, and no open one."""

        async def ended():
            jobs = await self.query("SELECT * FROM bridge_delegations WHERE room_id = $1", room.id)
            late = [job for job in jobs if job["origin"] == "late"]
            return all(job["terminal_at"] for job in jobs) and len(late) >= count and [late]

        return (await until_async(ended, PATIENCE_S, f"{count} late jobs"))[0]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def chain():
    ready_to_start()
    async with LateChain() as made:
        yield made


async def start_command(chain, room, report, **fields):
    gate = chain.state / uuid.uuid4().hex
    await room.ask(f"later {gate.name} marked {report}", **fields)
    await room.final("I will report.")
    await chain.late_jobs(room, 0)
    return gate


@pytest.mark.parametrize(("victim", "point"), KILLS, ids=[point for _, point in KILLS])
async def test_a_report_arrives_once(chain, room, victim, point):
    gate = await start_command(chain, room, "the build failed")
    await chain.arm(victim, f"{point}:1")
    gate.touch()
    await chain.killed(victim)
    await chain.start(victim)
    (job,) = await chain.late_jobs(room, 1)
    await room.ask("Paris")
    assert (await room.final("Paris"))["body"] == "echo: Paris"
    report = await room.final("the build failed")
    assert report["body"] == "echo: the build failed"
    assert (report["msgtype"], report["m.mentions"]) == ("m.text", {})
    assert (job["state"], job["reason"]) == ("delivered", "answered")


async def test_a_report_stays_in_its_thread_and_can_be_traced(chain, room):
    root = await room.person.say(room.id, "a topic")
    (await start_command(chain, room, "picture", thread=root)).touch()
    (job,) = await chain.late_jobs(room, 1)
    [image] = await room.person.until(lambda: [x for x in room.posts("") if "url" in x], "an image")
    assert image["m.relates_to"]["event_id"] == root
    trace = await chain.trace(job["job_id"])
    kinds = [hop["kind"] for hop in trace["hops"]]
    assert (trace["complete"], kinds) == (True, ["turn", "answer", "task", "job", "reply"])
    assert (await chain.trace(trace["hops"][0]["id"]))["hops"] == trace["hops"]


async def test_a_question_overtakes_a_message_that_waits_for_it(chain, room):
    gate = await start_command(chain, room, "run cleanup")
    await chain.kill(GATEWAY)
    gate.touch()

    async def is_asked():
        return chain.turns("SELECT 1 FROM turns WHERE incarnation = 0 AND attempt = 1")

    await until_async(is_asked, PATIENCE_S, "the question")
    waiting = await room.ask("Paris")
    await until_async(lambda: chain.jobs(waiting), PATIENCE_S, "the message's job")
    await chain.start(GATEWAY)
    question = await room.question("cleanup")
    await asyncio.gather(*map(chain.kill, (BRIDGE, GATEWAY, DAEMON)))
    await asyncio.gather(*map(chain.start, (BRIDGE, GATEWAY, DAEMON)))
    await room.answer(question, "yes")
    for text in ("Approved.", "ran cleanup", "echo: Paris"):
        await room.final(text)
    assert chain.runs("cleanup") == 1


async def test_the_room_is_told_if_the_command_dies_with_the_runner(chain, room):
    await start_command(chain, room, "never")
    await chain.kill(RUNNER)
    await chain.start(RUNNER)
    assert (await room.final("was stopped"))["body"].startswith("The agent's background work")


async def test_a_report_outlives_its_job_and_one_without_a_room_is_recorded(chain, room):
    gate = await start_command(chain, room, "later second marked lost")
    purge = "DELETE FROM bridge_delegations WHERE room_id = $1"
    await chain.query(purge, room.id)
    gate.touch()
    (job,) = await chain.late_jobs(room, 1)
    assert (job["sender"], job["state"]) == (room.person.user_id, "delivered")

    await chain.query(purge, room.id)
    await chain.query("DELETE FROM bridge_contexts WHERE starts_with(room_id, $1)", room.id)
    (chain.state / "second").touch()
    skips = "SELECT skipped_task FROM bridge_late_cursors WHERE skipped_why = 'no_conversation'"
    [(task_id,)] = await until_async(lambda: chain.query(skips), PATIENCE_S, "the skip")
    findings = (await chain.run("a2a-bridge", "doctor"))["checks"]
    assert any(one["code"] == "late_output_skipped" and task_id in one["text"] for one in findings)
    assert not [post for post in room.person.messages(room.id, GHOST) if "lost" in str(post)]
