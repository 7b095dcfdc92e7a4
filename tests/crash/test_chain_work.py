"""Background work is seen and stopped from a room, by the right people, whatever is killed."""

import contextlib
import time
import uuid

import pytest
import pytest_asyncio
from nio import EnableEncryptionBuilder

from corral.bridge import crashpoints
from corral.bridge.intake.commands.retries import GO_ON
from corral.bridge.intake.notices.background import texts
from corral.local.servers.redis import write_private
from corral.local.servers.wait import until_async, until_true
from corral.local.stack.bridge import BRIDGE
from corral.local.stack.cowboy import DAEMON, RUNNER
from corral.local.stack.gateway import GATEWAY, SOURCE
from corral.runner.runs.work_run import STOPPED
from tests.contract.bridge.ledger.test_tasks import POSTED
from tests.crash.test_chain_acp import GHOST, Room
from tests.crash.test_chain_continuations import make_due, query
from tests.crash.test_chain_steering import StubChain
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.nio_person import NioPerson, ok, shown
from tests.harness.chain.stack import PATIENCE_S
from tests.unit.runner.turns.test_background_work import (
    CLAUDE,
    SLEEP,
    TIMER,
    run_call,
    sdk_message,
    update,
)
from tests.unit.runner.turns.test_stops import is_alive

pytestmark = pytest.mark.asyncio(loop_scope="module")
RUNNING = sdk_message(subtype="session_state_changed", state="running")
IDLE = sdk_message(subtype="session_state_changed", state="idle")
NOTHING = "You have no open request to cancel here."
IS_LAST_TASK_STOPPED = """SELECT job_id IN (SELECT task FROM bridge_stopped_tasks)
                            FROM bridge_delegations ORDER BY seq DESC LIMIT 1"""


class Chat(Room):
    async def command(self, text):
        """Return the reply to a command of the bridge."""
        return await self.reply_to(await self.ask(text))

    async def reply_to(self, event_id):
        def find():
            for one in self.person.messages(self.id, GHOST):
                target = one["content"].get("m.relates_to", {}).get("m.in_reply_to", {})
                if target.get("event_id") == event_id:
                    return shown(one)["body"]
            return None

        return await self.person.until(find, "the reply to a command")

    async def serve(self, name, *steps):
        """Start a command in the background, and return its pid."""
        word = f"w{uuid.uuid4().hex}"
        await self.ask("\n".join([word, run_call(name, SLEEP), *steps]))
        return next(part for part in (await self.final(word))["body"].split() if part.isdigit())


class WorkChain(StubChain):
    def configure_runner(self):
        runner = super().configure_runner(CLAUDE)
        runner["environment"]["CONTINUE"] = str(self.gate)
        return runner | {"auto_continue": True}

    def _edit(self, sources):
        super()._edit(sources)
        sources["sources"][SOURCE]["late_output"] = True


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def chain():
    ready_to_start()
    async with WorkChain() as made:
        yield made


@pytest_asyncio.fixture(loop_scope="module")
async def chat(chain):
    async with NioPerson(chain.person.url, "ann") as person:
        made = Chat(person, await person.room(GHOST))
        yield made
        print(*(post["body"][:400] for post in made.posts("")), sep="\n---\n")  # noqa: T201


@pytest_asyncio.fixture(loop_scope="module")
async def guest(chain, chat):
    """A second person, who is no admin, enters the room."""
    async with NioPerson(chain.person.url, "bob") as person:
        ok(await chat.person.client.room_invite(chat.id, person.client.user_id))
        ok(await person.client.join(chat.id))
        yield Chat(person, chat.id)


async def wait_for_end(pid):
    await until_true(lambda: not is_alive(pid), PATIENCE_S, "the command's end")


@pytest.mark.suite("ci")
async def test_people_stop_their_own_work_and_an_admin_anybodys(chain, chat, guest):
    anns = await chat.serve("serve-ann")
    assert texts.NOT_YOURS in await guest.command("!stop")
    bobs = await guest.serve("serve-bob")
    status = await guest.command("!status")
    assert "the command `serve-ann` (" in status
    assert "the command `serve-bob` (" in status
    for table in ("bridge_room_notices", "bridge_delegations"):
        assert not await query(chain, f"SELECT count(*) FROM {table} t WHERE t::text ~ 'serve-'")

    assert await chat.command("stop") == "Ended: the command `serve-ann`."
    assert (is_alive(anns), is_alive(bobs)) == (False, True)
    assert await chat.command("!stop") == "Ended: the command `serve-bob`."
    assert await chat.command("!stop") == NOTHING
    await chat.ask("stop")  # now it is a word for the agent
    await chat.person.until(lambda: "stop" in [one["body"] for one in chat.posts("")], "its echo")


@pytest.mark.suite("ci")
async def test_a_stop_that_was_written_before_the_reply_spares_the_work(chain, chat):
    pid = await chat.serve("serve")
    gate = chain.base / uuid.uuid4().hex
    await chat.ask(f"sh until test -e {gate}; do sleep 0.1; done\nreplied")
    await until_true(lambda: chain.count_inputs(gate.name), PATIENCE_S, "the prompt")
    first, second = await chat.ask("!stop"), await chat.ask("!stop")
    await chat.sees("A further `!stop` ends")
    assert first != second
    assert "serve" in await chat.command("!status")
    assert is_alive(pid)

    await chain.arm(BRIDGE, f"{crashpoints.RESULT}:1")
    await chat.ask("the next reply")
    await chain.killed(BRIDGE)
    early = await chat.ask("!stop")
    await chain.start(BRIDGE)
    assert texts.TOO_EARLY in await chat.reply_to(early)
    assert is_alive(pid)
    assert await chat.command("!stop") == "Ended: the command `serve`."


@pytest.mark.suite("ci")
async def test_a_stop_is_reported_once_after_a_kill_of_the_bridge(chain, chat):
    pid = await chat.serve("serve")
    await chain.arm(BRIDGE, f"{crashpoints.PULL_STOPPED}:1")
    await chat.ask("!stop")
    await chain.killed(BRIDGE)
    assert is_alive(pid)
    assert await query(chain, IS_LAST_TASK_STOPPED)  # so its pull requests get no turn
    await chain.start(BRIDGE, f"{crashpoints.WORK_STOPPED}:1")
    await chain.killed(BRIDGE)
    assert not is_alive(pid)
    await chain.start(BRIDGE)
    await chat.final("Ended: the command `serve`.")


@pytest.mark.parametrize(
    "point", [crashpoints.INTAKE, crashpoints.WORK_STOPPED, crashpoints.ROOM_NOTICE_SENT]
)
async def test_a_tasks_stop_survives_a_kill_of_the_bridge(chain, chat, point):
    server = await chat.serve("serve")
    pid_file = chain.base / uuid.uuid4().hex
    await chat.ask(run_call("tests", f"{SLEEP} >{pid_file}") + "\nerror 529 overloaded")
    await chat.sees("I will keep trying")
    await chat.command("!status")
    await until_async(lambda: query(chain, POSTED), PATIENCE_S, "the earlier notices")
    tests = pid_file.read_text().strip()
    assert is_alive(tests)
    await chain.arm(BRIDGE, f"{point}:1")
    await chat.ask("!stop")
    await chain.killed(BRIDGE)
    await chain.start(BRIDGE)
    await chat.sees("Canceled by")
    assert (is_alive(server), is_alive(tests)) == (True, False)
    assert "retry" not in await chat.command("!status")
    assert len(chat.posts("Ended: the command `tests`.")) == len(chat.posts("Canceled by")) == 1


async def test_a_stop_at_a_background_question_denies_it_and_the_next_ends_the_work(chain, chat):
    pid = await chat.serve("serve", "end", RUNNING, "run deploy", IDLE)
    await chain.open_gate()
    await chat.sees("deploy")
    await chat.ask("!stop")
    await chat.sees("A further `!stop` ends")
    assert is_alive(pid)
    assert not chain.count_inputs("allow_once")
    assert await chat.command("!stop") == "Ended: the command `serve`."
    assert not is_alive(pid)


async def test_each_of_five_people_in_an_encrypted_room_stops_only_their_work(chain, tmp_path):
    write_private(chain.bridge.key_file, uuid.uuid4().hex)
    service = chain.supervisor(BRIDGE).services[BRIDGE]
    service.environment = {**service.environment, **chain.bridge.environment()}
    await chain.restart_bridge(encryption=True)
    async with contextlib.AsyncExitStack() as stack:
        people = [
            await stack.enter_async_context(NioPerson(chain.person.url, "ann", tmp_path))
            for _ in range(5)
        ]
        room_id = await people[0].room(GHOST, initial_state=[EnableEncryptionBuilder().as_dict()])
        for person in people[1:]:
            ok(await people[0].client.room_invite(room_id, person.user_id))
            ok(await person.client.join(room_id))
        running = {}
        for person in people:
            await person.membership(room_id, people[-1].user_id, "join")
            running[person] = await Chat(person, room_id).serve(person.name)
        for person in reversed(people):
            stopped = await Chat(person, room_id).command("stop")
            assert stopped == f"Ended: the command `{person.name}`."
            assert not is_alive(running.pop(person))
            assert all(map(is_alive, running.values()))


async def test_the_operator_can_trace_the_request_that_started_stopped_work(chain, chat):
    request = await chat.ask(f"serving\n{run_call('serve', SLEEP)}")
    await chat.final("serving")
    assert await chat.command("!stop") == "Ended: the command `serve`."
    (job,) = await chain.jobs(request)
    assert job["job_id"] in str(await chain.trace(request))


async def test_a_stop_that_kills_the_runner_is_not_called_done(chain, chat):
    pid = await chat.serve("serve")
    await chain.arm(RUNNER, f"{STOPPED}:1")
    stop = await chat.ask("!stop")
    await chain.killed(RUNNER)
    await chain.start(RUNNER)
    assert "has not responded" in await chat.reply_to(stop)
    assert not is_alive(pid)


@pytest.mark.parametrize("victim", [GATEWAY, DAEMON])
async def test_new_ends_a_timer_once_a_killed_service_is_back(chain, chat, victim):
    await chat.ask(f"{TIMER}\nset\nend\ntick\n{IDLE}")
    await chat.final("set")
    await chain.open_gate()
    await chat.final("tick")
    await chain.kill(victim)
    await chat.command("!new")
    assert "has not responded" in await chat.command("!status")
    await chain.start(victim)
    await chat.final("Ended: the timer `Every minute`.")


async def test_a_former_direct_chats_command_is_not_shown_to_a_guest(chain, chat):
    await chat.serve("private")
    async with NioPerson(chain.person.url, "bob") as person:
        ok(await chat.person.client.room_invite(chat.id, person.client.user_id))
        ok(await person.client.join(chat.id))
        await chat.sees("no longer a direct chat")
        assert ": a command (" in await chat.command("!status")
        assert await chat.command("!stop") == "Ended: a command."


@pytest.mark.suite("ci")
@pytest.mark.parametrize("step", ["!retry", "wait", "write", "!new"])
async def test_a_turn_of_its_own_goes_on_after_a_limit(chain, chat, step):
    limit = {"status": "rejected", "resetsAt": int(time.time()) + 3600}
    usage = update("usage_update", _meta={"_claude/rateLimit": limit})
    failure = sdk_message(type="result", is_error=True, result="You've hit your limit")
    first = uuid.uuid4().hex
    await chat.ask(f"{first}\nend\n{usage}\n{failure}")
    await chat.final(first)
    if step == "!new":
        await chat.command("!new")
    await chain.open_gate()
    notice = (await chat.final(" limit "))["body"]
    assert ("I will continue at" in notice) == (step != "!new")

    if step == "!new":
        await chat.ask("!retry")
        await chat.sees("nothing to retry")
    elif step == "write":
        await chat.ask("never mind")
        await chat.sees("a later request has followed it")
    else:
        await (chat.ask(step) if step == "!retry" else make_due(chain))
        await chat.final(GO_ON)
    assert chain.count_inputs(first) == 1


async def test_turns_of_its_own_stop_when_their_owner_leaves(chain, chat, guest):
    pid = await guest.serve("serve", "end", "report", IDLE)
    ok(await guest.person.client.room_leave(chat.id))
    await chain.open_gate()
    await chat.final("someone who has lost access")
    assert not is_alive(pid)


async def test_turns_of_its_own_stop_at_a_budget_and_work_at_a_loss_of_access(chain, chat):
    pid = await chat.serve("serve", "end", RUNNING, "report", IDLE)
    await query(chain, "DELETE FROM bridge_usage")
    await chain.restart_bridge(unprompted_budget={"runs": 1})
    await chain.open_gate()
    await chat.final("A daily budget is used up")
    assert not is_alive(pid)

    pid = await chat.serve("serve")
    await chain.restart_bridge(allowed_senders=["@nobody:corral.test"])
    await wait_for_end(pid)
