"""A task of a real adapter passes usage limits, outages and kills, and nobody sends `!retry`."""

import itertools
import json
import time

import pytest

from corral.core.failures.kinds import Cure, find_cure
from corral.core.wire import status_facts
from corral.local.servers.wait import at, until_async, until_true
from corral.local.stack.cowboy import RUNNER
from corral.runner.protocol.restart_lock import announce_restart
from tests.agents.test_failures import lab
from tests.agents.test_turns import PRESETS, share_channels
from tests.contract.agents import AGENT, AgentChannel, house_with, lines
from tests.crash.test_chain_acp import GHOST, Room
from tests.crash.test_chain_continuations import DUE, WAITING, make_due, query
from tests.harness.agents.lab import SUBSCRIPTION, AgentLab, find_acp_command
from tests.harness.bridge.nio_person import NioPerson
from tests.harness.chain.stack import PATIENCE_S, ChainStack

__all__ = ["lab"]

OUTAGE_S = 300
OUTAGE_STATUSES = {"claude": 529, "codex": 0}
ZONE = ":/usr/share/zoneinfo/Asia/Kolkata"


def configure_runner(lab, agent, *variables, **settings):
    command = lab.command("env", *SUBSCRIPTION, f"TZ={ZONE}", *variables, *find_acp_command(agent))
    changes = {"command": command, "environment": {"TZ": ZONE}, "auto_continue": True}
    return PRESETS[agent].runner.model_dump() | changes | settings


def read_failure(entry):
    return status_facts.decode(entry.fields[b"corral_facts"]).failure


@pytest.fixture
def patient_lab():
    """Its agents repeat a failed request as often as they do by default."""
    with AgentLab() as started:
        yield started


@pytest.mark.parametrize("agent", OUTAGE_STATUSES)
async def test_a_task_passes_three_limits_and_an_outage(lab, agent):
    await pass_limits_and_outage(lab, agent, 0, "CLAUDE_CODE_MAX_RETRIES=0")


@pytest.mark.suite("exhaustive")
@pytest.mark.parametrize("agent", OUTAGE_STATUSES)
async def test_a_task_passes_three_limits_and_a_five_minute_outage(patient_lab, agent):
    await pass_limits_and_outage(patient_lab, agent, OUTAGE_S)


async def pass_limits_and_outage(lab, agent, outage_s, *variables):
    """The outage lasts until the agent's own retries have run out, and at least `outage_s`."""
    chain = ChainStack(configure_runner(lab, agent, *variables, permissions="allow"))
    share_channels(chain.deployment, lab)
    log = lab.root / "log"
    gate = lab.root / "gate"
    step = f"echo >> {log}; until rm {gate} 2>/dev/null; do sleep 0.2; done"

    async def wait_for_step(count):
        await until_true(lambda: len(lines(log)) == count, PATIENCE_S, f"step {count}")

    async def skip_backoff():
        # The bridge starts no retry that changes while it reads the room, so a due one is left.
        await query(chain, f"{DUE} AND retry_at > now()")
        return len(lines(log)) == 5

    async with chain, NioPerson(chain.person.url, "ann") as person:
        room = Room(person, await person.room(GHOST))
        await room.ask(f"RUN{{{{{step}}}}} ESCALATE THEN{{{{all done}}}}")
        for count in (1, 2, 3):
            await wait_for_step(count)
            with lab.usage_limit(time.time() + count * 3_600):
                gate.touch()
                await person.until(lambda n=count: len(room.posts("Usage limit")) == n, "a notice")
            await make_due(chain)

        await wait_for_step(4)
        with lab.outage(OUTAGE_STATUSES[agent]):
            gate.touch()
            await at(time.monotonic() + outage_s)  # the outage's length is the test's input
            await person.until(lambda: room.posts("I will keep trying"), "the outage's notice")
        await until_async(skip_backoff, PATIENCE_S, "the last step")
        gate.touch()
        await room.final("all done")
        assert len(room.posts("I will keep trying")) == 1
        assert not room.posts("!retry")


@pytest.mark.parametrize("agent", ["claude", "codex"])
async def test_a_kill_or_restart_is_safe_only_while_no_call_runs(lab, agent):
    async def interrupt(prompt, sign, end):
        async def has_sign():
            reports = await chat.entries(entry, "progress")
            return any(
                sign in one.content + one.fields.get(b"corral_activity", b"") for one in reports
            )

        entry = await chat.send(prompt, corral_report="1")
        await until_async(has_sign, PATIENCE_S, "its progress")
        await end(RUNNER)
        await house.start(RUNNER)
        return read_failure(await chat.reply(entry))

    async def kill(name):
        await house.slay(name)
        await until_true(lambda: len(lab.processes()) == 1, PATIENCE_S, "only the model to be left")

    async def restart(name):
        with announce_restart([house.settings().runner_socket(AGENT).parent]):
            await house.stop(name)

    then_hold = "THEN{{done}} LINES2 HOLD{{never}}"
    read = "RUN{{cat /etc/passwd}}"
    if agent == "claude":
        read = f'CALL{{{{Read {{"file_path": "{lab.work}/.git/HEAD"}} }}}}'
    runner = configure_runner(lab, agent, working_directory=str(lab.work), permissions="allow")
    async with house_with(runner, progress=True) as house:
        share_channels(house.deployment, lab)
        await house.start()
        chat = AgentChannel(house)
        failure = await interrupt(f"{read} {then_hold}", b"line 0", kill)
        assert failure.safe_stop_ms
        assert not failure.actions
        for end in (restart, house.stop):
            failure = await interrupt(f"RUN{{{{true}}}} {then_hold}", b"line 0", end)
            assert bool(failure.safe_stop_ms) == (end is restart)
        activity = b"Scripted" if agent == "claude" else b"null"  # Codex has no descriptions
        assert not (await interrupt("RUN{{tail -f /dev/null}}", activity, restart)).safe_stop_ms
        if agent == "claude":
            call = json.dumps({"file_path": str(lab.work / "essay"), "content": "Many words"})
            draft = f"CALL{{{{Write {call} }}}} DRAFT{{{{never}}}}"
            for end in (kill, restart):
                assert (await interrupt(draft, b"essay", end)).safe_stop_ms


@pytest.mark.parametrize("agent", ["claude", "codex"])
async def test_an_outage_in_a_turn_of_the_agents_own_may_be_retried(lab, agent):
    async def find_failures():
        entries = itertools.chain(*(await house.by_entry("a2a")).values())
        return [one for one in entries if one.fields[b"outcome"] == b"agent_error"]

    gate = lab.root / "gate"
    job = {"command": f"until test -e {gate}; do sleep 0.2; done", "run_in_background": True}
    prompts = {"claude": f"CALL{{{{Bash {json.dumps(job)} }}}}", "codex": "/goal Keep going"}
    runner = configure_runner(lab, agent, "CLAUDE_CODE_MAX_RETRIES=0", permissions="allow")
    async with house_with(runner, late_output=True) as house:
        share_channels(house.deployment, lab)
        await house.start()
        await AgentChannel(house).say(prompts[agent])
        with lab.outage():
            gate.touch()
            [notice] = await until_async(find_failures, PATIENCE_S, "the late notice")
        assert find_cure(read_failure(notice).kind) is Cure.BACK_OFF
        assert read_failure(notice).safe_stop_ms


@pytest.mark.parametrize("agent", ["claude", "codex"])
async def test_a_task_finishes_after_a_limit_and_a_kill_between_commands(lab, agent):
    chain = ChainStack(configure_runner(lab, agent))
    share_channels(chain.deployment, lab)
    log = lab.root / f"{agent}-log"
    steps = " NEXT ".join(f"RUN{{{{echo {n} | tee -a {log}}}}} ESCALATE" for n in (1, 2, 3))
    answered = set()

    def find_question():
        messages = person.messages(room.id, GHOST)
        asked = [one for one in messages if "Run this?" in one["content"]["body"]]
        return [one for one in asked if one["event_id"] not in answered]

    async def approve(count):
        for _ in range(count):
            [question] = await person.until(find_question, "a question")
            answered.add(question["event_id"])
            await room.answer(question, "yes")

    def is_between_commands():
        is_done = log.read_text().split() == ["1", "1", "2", "3"]
        return is_done and list(lab.root.glob("channels/work-*/*/*.settled.txt"))

    async with chain, NioPerson(chain.person.url, "ann") as person:
        room = Room(person, await person.room(GHOST))
        await room.ask(f"{steps} HOLD{{{{{agent}-gate}}}} THEN{{{{all done}}}}")
        await person.until(find_question, "the first question")
        with lab.usage_limit(time.time() + 3_600):
            await approve(1)
            await room.sees("Usage limit reached")
        await make_due(chain)

        await approve(3)  # the scripted model starts again, and no approval carries over
        await until_true(is_between_commands, PATIENCE_S, "the third command")
        await chain.kill(RUNNER)
        await chain.start(RUNNER)
        await room.sees("I will continue in 30 seconds")
        lab.release(f"{agent}-gate")
        await approve(3)
        await room.final("all done")
        assert "Finished: ran" in lab.read_notes(lab.prompts("all done")[-1])

        started = lab.root / f"{agent}-started"
        await room.ask(
            f"{steps.partition(' NEXT')[0]} NEXT RUN{{{{touch {started}; sleep 99}}}} ESCALATE"
        )
        await approve(2)
        await until_true(started.exists, PATIENCE_S, "the command")
        await chain.kill(RUNNER)
        await chain.start(RUNNER)
        assert "!retry" in (await room.final("result unknown"))["body"]
        assert await query(chain, WAITING) == 0


THROTTLED = {"type": "rate_limit_error", "code": "rate_limit_exceeded", "message": "Too fast"}
SHORT_LIMITS = {
    "codex": [
        (429, THROTTLED, {}),
        (429, THROTTLED, {"Retry-After": "1"}),
        (200, THROTTLED, {}),
        (503, {"code": "slow_down", "message": "Slow down"}, {}),
    ],
    "claude": [
        (429, THROTTLED, {"Retry-After": "90"}),
        (429, THROTTLED, {"Retry-After": "1"}),
        (429, THROTTLED, {}),
    ],
}


@pytest.mark.parametrize("agent", SHORT_LIMITS)
async def test_a_task_passes_each_short_rate_limit_of_an_api_key(patient_lab, agent):
    lab = patient_lab
    command = lab.command("env", "CLAUDE_CODE_MAX_RETRIES=2", *find_acp_command(agent))
    chain = ChainStack(configure_runner(lab, agent, command=command))
    share_channels(chain.deployment, lab)
    async with chain, NioPerson(chain.person.url, "ann") as person:
        room = Room(person, await person.room(GHOST))
        for count, refusal in enumerate(SHORT_LIMITS[agent], 1):
            with lab.refusal(*refusal):
                await room.ask(f"SAY{{{{done {count}}}}}")
                await person.until(lambda n=count: len(room.posts("rate limit")) == n, "a notice")
            await make_due(chain)
            await room.final(f"done {count}")
        assert not room.posts("!retry")


@pytest.mark.parametrize(("agent", "mode"), [("claude", "auto"), ("codex", "agent")])
async def test_a_task_passes_an_outage_of_the_automatic_review(lab, agent, mode):
    (lab.home / ".claude/settings.json").unlink()  # it disables the mode
    chain = ChainStack(configure_runner(lab, agent, mode=mode, permissions="allow"))
    share_channels(chain.deployment, lab)
    made = lab.root / "made"
    command = f"python3 -c 'print(1)' >> {made}"
    async with chain, NioPerson(chain.person.url, "ann") as person:
        room = Room(person, await person.room(GHOST))
        with lab.review_outage():
            await room.ask(f"RUN{{{{{command}}}}} ESCALATE THEN{{{{the end}}}} REVIEW{{{{allow}}}}")
            await person.until(lambda: room.posts("review of my commands"), "a notice")
        assert not made.exists()
        await make_due(chain)
        await room.final("the end")
        assert lines(made) == ["1"]
