"""Files, progress and approvals between a Matrix room and an ACP agent, through every service.

The person is matrix-nio on a real Synapse. The agent is built on the official ACP SDK.
"""

import asyncio
import base64
import sys

import pytest
import pytest_asyncio

from corral.core.wire.decisions import CLOSED
from corral.gateway import crashpoints
from corral.local.servers.wait import until_async
from corral.local.stack.bridge import BRIDGE, ghost_of
from corral.local.stack.cowboy import DAEMON, REDIS, RUNNER
from corral.local.stack.gateway import GATEWAY, SOURCE
from tests.contract.agents import lines
from tests.harness.agents import acp_scripted
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.nio_person import NioPerson, ok, shown
from tests.harness.chain.stack import AGENT, PATIENCE_S, ChainStack

pytestmark = pytest.mark.asyncio(loop_scope="module")
GHOST = ghost_of(AGENT)


class AcpChain(ChainStack):
    runner_settings = ()

    def _edit(self, sources):
        self.state = self.base / "agent"
        command = [sys.executable, "-P", acp_scripted.__file__, str(self.state)]
        self.runner = {"kind": "acp", "command": command, **dict(self.runner_settings)}
        super()._edit(sources)
        sources["sources"][SOURCE]["progress"] = True

    def runs(self, tool):
        return lines(self.state / "ran").count(tool)


class Room:
    def __init__(self, person, room_id):
        self.person, self.id = person, room_id

    async def ask(self, text, **fields):
        return await self.person.say(self.id, text, mention=[GHOST], **fields)

    async def sees(self, text):
        return await self.person.sees(self.id, GHOST, text)

    async def question(self, tool):
        return await self.sees(f"\n{tool}\n")

    async def answer(self, question, text):
        root = question["content"]["m.relates_to"].get("event_id")
        await self.person.say(self.id, text, thread=root, reply_to=question["event_id"])

    def posts(self, text):
        """The agent's messages that contain `text`, without partial output."""
        return [
            shown(one)
            for one in self.person.messages(self.id, GHOST)
            if text in shown(one)["body"] and "corral.partial" not in one["content"]
        ]

    async def final(self, text):
        [post] = await self.person.until(lambda: self.posts(text), f"a message with {text!r}")
        return post

    async def download(self, post):
        return ok(await self.person.client.download(post["url"])).body


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def chain():
    ready_to_start()
    async with AcpChain() as made:
        yield made


@pytest_asyncio.fixture(loop_scope="module")
async def room(chain):
    async with NioPerson(chain.person.url, "ann") as person:
        yield Room(person, await person.room(GHOST))


async def test_files_travel_both_ways_across_gateway_kills(chain, room):
    data = bytes(range(256)) * 8192  # more than a request without attachments may have
    url = await room.person.upload(data, "application/octet-stream")
    await chain.arm(GATEWAY, f"{crashpoints.SENT}:1")
    await room.ask("see this", msgtype="m.file", filename="data.bin", url=url)
    await chain.killed(GATEWAY)
    await chain.start(GATEWAY)
    assert (await room.final("echo:"))["body"] == f"echo: see this [data.bin: {len(data)} bytes]"

    await chain.arm(GATEWAY, f"{crashpoints.SETTLED}:1")
    await room.ask("picture")
    await chain.killed(GATEWAY)
    await chain.start(GATEWAY)
    [image] = await room.person.until(lambda: [x for x in room.posts("") if "url" in x], "an image")
    assert image["msgtype"] == "m.image"
    assert await room.download(image) == base64.b64decode(acp_scripted.PIXEL_PNG)


async def test_progress_is_visible_while_the_agent_works(chain, room):
    await room.ask("wait gate")
    await room.sees("Wait for gate")
    await room.sees("waiting …")
    (chain.state / "gate").touch()
    assert (await room.final("waiting done"))["body"] == "waiting done"


async def test_a_question_survives_kills_and_its_answer_applies_once(chain, room):
    asked = await room.ask("run build deploy")
    build = await room.question("build")
    await asyncio.gather(*map(chain.kill, (BRIDGE, GATEWAY, DAEMON, REDIS)))
    await chain.start(REDIS)
    await asyncio.gather(*map(chain.start, (BRIDGE, GATEWAY, DAEMON)))
    assert chain.runs("build") == 0

    await chain.arm(GATEWAY, f"{crashpoints.ADDED}:1")
    await room.answer(build, "yes")
    await chain.killed(GATEWAY)
    await chain.start(GATEWAY)
    deploy = await room.question("deploy")
    await room.answer(build, "yes")  # again, to the first question
    await room.answer(deploy, "no")
    assert (await room.final("denied deploy"))["body"] == "denied deploy"
    assert "Expires in" in shown(build)["body"]
    assert shown(deploy)["body"].startswith("ran build")
    assert [shown(one)["body"].count("Reply ") for one in (build, deploy)] == [2, 1]
    assert (chain.runs("build"), chain.runs("deploy")) == (1, 0)
    assert len(room.posts("Allow this?")) == 2

    async def finished():
        return (await chain.jobs(asked))[0]["terminal_at"]

    await until_async(finished, PATIENCE_S, "the job to finish")
    trace = await chain.trace(asked)
    assert trace["complete"], trace


async def test_an_answer_applies_once_when_the_gateways_response_is_lost(chain, room):
    await room.ask("run patient")
    question = await room.question("patient")
    await chain.arm(GATEWAY, f"{crashpoints.SENT}:1")
    await room.answer(question, "yes")
    await chain.killed(GATEWAY)
    await chain.start(GATEWAY)
    await room.final("ran patient")
    assert chain.runs("patient") == 1


async def test_only_the_asker_can_approve(chain, room):
    async with NioPerson(chain.person.url, "bob") as bob:
        ok(await room.person.client.room_invite(room.id, bob.user_id))
        ok(await bob.client.join(room.id))
        await room.ask("run private")
        question = await room.question("private")
        await Room(bob, room.id).answer(question, "yes")
    await room.answer(question, "no")
    await room.final("denied private")
    assert chain.runs("private") == 0


async def test_the_person_is_told_if_the_agent_died_before_the_answer(chain, room):
    await room.ask("run orphan")
    await room.question("orphan")
    await chain.kill(RUNNER)
    await chain.start(RUNNER)
    notice = await room.final("question was closed")
    assert notice["body"] == CLOSED.format(reason="the agent was restarted")
    await room.person.say(room.id, "continue", reply_to=(await room.sees("was closed"))["event_id"])
    await room.final("echo:")
    assert chain.runs("orphan") == 0


async def test_a_killed_runner_is_no_failure_and_retry_runs_the_request_again(chain, room):
    await room.ask("wait retried")
    await room.sees("waiting")
    await chain.kill(RUNNER)
    await chain.start(RUNNER)
    notice = (await room.final("unknown"))["body"]
    assert notice.startswith("The agent was interrupted.")
    assert notice.endswith("Send !retry to run it again.")
    (chain.state / "retried").touch()
    await room.person.say(room.id, "!retry")
    await room.final("waiting done")


async def test_a_request_too_long_to_show_is_attached_to_its_question(room):
    tool = "x" * 3000 + "-end"
    await room.ask(f"run {tool}")
    await room.sees("See request.txt")
    [file] = await room.person.until(lambda: [x for x in room.posts("") if "url" in x], "the file")
    assert f"\n{tool}".encode() in await room.download(file)


async def test_seventy_approvals_fit_in_one_turn(chain, room):
    tools = [f"step{number}" for number in range(70)]
    await room.ask(f"run {' '.join(tools)}")
    for tool in tools:
        await room.answer(await room.question(tool), "yes")
    await room.final("ran step69")
    assert [chain.runs(tool) for tool in tools] == [1] * 70


async def test_a_choice_survives_kills_and_applies_once(chain, room):
    await room.ask("form")
    await room.answer(await room.sees("(1 of 3)"), "production")
    regions = await room.sees("(2 of 3)")
    await asyncio.gather(*map(chain.kill, (BRIDGE, GATEWAY, DAEMON, REDIS)))
    await chain.start(REDIS)
    await asyncio.gather(*map(chain.start, (BRIDGE, GATEWAY, DAEMON)))
    await room.answer(regions, "1, 2")
    await room.answer(await room.sees("(3 of 3)"), "skip")
    await room.final('{"env": "production", "regions": ["eu", "us"]}')
    assert len(lines(chain.state / "forms")) == 1


async def test_a_withdrawn_question_is_closed_and_the_reply_arrives_across_kills(chain, room):
    await room.ask("withdraw later")
    await room.question("later")
    await asyncio.gather(*map(chain.kill, (GATEWAY, DAEMON)))
    (chain.state / "later").touch()
    await asyncio.gather(*map(chain.start, (GATEWAY, DAEMON)))
    assert "withdrew its request" in (await room.final("without it"))["body"]
    assert chain.runs("later") == 0


async def test_a_usage_limit_suggests_a_retry_that_can_be_sent_as_it_is(room):
    await room.ask("fail You hit your weekly limit, resets 3pm (Asia/Tokyo)")
    notice = (await room.final("weekly usage limit"))["body"]
    await room.person.say(room.id, notice.split("`")[1])
    await room.sees("06:01 UTC. `!unschedule")
    await room.person.say(room.id, "!cancel")
    await room.sees("Cancelled retry")


async def test_commands_work_as_replies_and_an_error_keeps_the_text(room):
    await room.ask("hello")
    reply = await room.sees("echo: hello")
    await room.ask("!model large", reply_to=reply["event_id"])
    await room.final("The model is now")
    await room.ask("/clear", reply_to=reply["event_id"])
    await room.final("Started a new conversation")
    await room.ask("fail prompt is too long")
    assert "The first half is done." in (await room.final("send /compact"))["body"]


async def test_another_room_waits_for_an_open_question():
    class TightChain(AcpChain):
        runner_settings = (("processes_max", 1),)

    async with TightChain() as chain, NioPerson(chain.person.url, "ann") as person:
        first, second = [Room(person, await person.room(GHOST)) for _ in range(2)]
        await first.ask("run safe")
        question = await first.question("safe")
        await second.ask("hello")
        await second.sees("open questions")
        await first.answer(question, "yes")
        await second.final("echo: hello")
        assert chain.runs("safe") == 1
