"""The real agents' background commands, subagents, timers and goals, seen and stopped in a chat."""

import json
import os
import shlex
import shutil
import signal
import time
from contextlib import suppress
from pathlib import Path

import pytest
import pytest_asyncio

from corral.bridge.intake.commands.retries import GO_ON
from corral.bridge.worker.following.steps import SILENT
from corral.local.servers.wait import at, until_async, until_true
from corral.local.stack.cowboy import RUNNER
from corral.local.stack.gateway import SOURCE
from corral.runner.acp.machine.own_turns import REPORT_GRACE_S
from corral.runner.acp.work.work_log import STARTED
from corral.runner.sandbox.confinement import SandboxPlan
from tests import suites
from tests.agents.test_sandbox import NOBODY
from tests.agents.test_turns import PRESETS, share_channels
from tests.crash.test_chain_acp import GHOST
from tests.crash.test_chain_work import Chat
from tests.harness.agents.lab import SUBSCRIPTION, AgentLab, find_acp_command, write_script
from tests.harness.bridge.nio_person import NioPerson
from tests.harness.chain.stack import PATIENCE_S, ChainStack

pytestmark = pytest.mark.asyncio(loop_scope="module")
STILL_S = REPORT_GRACE_S + 5  # longer than the runner waits for a reaction to the end of work
TIMER_STILL_S = 90  # longer than the period of Claude's shortest timer
PROGRAM_ARGUMENTS = {"claude": b"--input-format", "codex": b"app-server"}


def call(tool, **arguments):
    """Text arguments are escaped, so that only a subagent's model sees directives in them."""
    escaped = (
        json.dumps(arguments)[1:-1]
        .replace("{", "\\u007b")
        .replace("}", "\\u007d")
        .replace(" NEXT ", " \\u004eEXT ")
    )
    return "CALL{{" + tool + " {" + escaped + "} }}"


def in_background(agent, command):
    if agent == "claude":  # which moves it there at its timeout
        return call("Bash", command=command, timeout=1000)
    return call("exec_command", cmd=command, yield_time_ms=500)


def in_subagent(agent, command):
    task = "RUN{{" + command + "}}"
    if agent == "claude":
        return call("Agent", description="helper", prompt=task, run_in_background=True)
    return call("spawn_agent", task_name="helper", fork_turns="none", message=task)


class WorkChain(ChainStack):
    def __init__(self, lab, agent, *, sandbox=False):
        command = ["env", *SUBSCRIPTION, "TZ=UTC", *find_acp_command(agent)]
        changes = {
            "command": command if sandbox else lab.command(*command),
            "environment": {"TZ": "UTC"},
            "working_directory": str(lab.work),
            "permissions": "allow",
            "auto_continue": True,
        }
        if not sandbox:  # the lab's wrapper hides from the runner where the sessions are
            changes["environment"]["HOME"] = str(lab.home)
        super().__init__(PRESETS[agent].runner.model_dump() | changes)
        share_channels(self.deployment, lab)
        if sandbox:
            self._confine_runner(lab)
        self.lab = lab
        self.agent = agent
        # `./job NAME` writes NAME.ticks until NAME.go exists, and then NAME.done.
        job = lab.work / "job"
        job.write_text(
            "#!/bin/sh\nuntil test -e $1.go; do echo >>$1.ticks; sleep 0.2; done; touch $1.done\n"
        )
        job.chmod(0o755)

    def _confine_runner(self, lab):
        """The runner's bubblewrap starts in the lab. Codex's own cannot nest in one as root."""
        user = ["--uid", os.geteuid() or NOBODY]
        bubblewrap = shlex.join(lab.command(shutil.which("bwrap"), *user))
        write_script(lab.root / "outer/bwrap", f'exec {bubblewrap} --setenv TMPDIR /tmp "$@"')
        plan = SandboxPlan(
            home=lab.home,
            user_home=lab.root / "model",
            readable=(lab.root / "bin", lab.prefix, lab.node.parents[1]),
            workplaces=(lab.work,),
        )
        service = self.supervisor(RUNNER).services[RUNNER]
        service.environment["PATH"] = f"{lab.root / 'outer'}:{os.defpath}"
        plain = service.command
        service.command = lambda start: [*plain(start), f"--sandbox={plan.format_json()}"]

    def _edit(self, sources):
        super()._edit(sources)
        sources["sources"][SOURCE] |= {"late_output": True, "progress": True}

    async def wait_for_job(self, name):
        await until_true((self.lab.work / f"{name}.ticks").exists, PATIENCE_S, f"./job {name}")

    def is_after_call(self, command):
        """The mark is also there before the first call."""
        for mark in self.lab.root.glob("channels/work-*/*/*.settled.txt"):
            calls = mark.with_name(mark.name.replace(".settled", ""))
            if calls.exists() and f"ran `{command}`" in calls.read_text():
                return True
        return False

    def observe(self):
        ticks = {path.name: path.stat().st_size for path in self.lab.work.glob("*.ticks")}
        return self.lab.count_requests(), ticks

    async def stay_idle(self, *, had_timer=False):
        seconds = TIMER_STILL_S if had_timer else STILL_S
        await at(time.monotonic() + seconds)  # nothing signals that no turn follows

    async def assert_still(self, *, had_timer=False):
        before = self.observe()
        await self.stay_idle(had_timer=had_timer)
        assert self.observe() == before, self.lab._read_log()[-2:]

    def kill_agents(self, argument):
        """Kill the lab's processes that have this argument, and return whether there was one."""
        victims = []
        for pid in self.lab.processes():
            try:
                words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
            except FileNotFoundError, ProcessLookupError:  # a job's short command has ended
                continue
            if any(word.endswith(argument) for word in words) and b"--unshare-pid" not in words:
                victims.append(pid)
        for pid in victims:
            with suppress(ProcessLookupError):  # it ended with an earlier victim
                os.kill(pid, signal.SIGKILL)
        return bool(victims)

    async def kill_part(self, victim):
        if victim == "runner":
            await self.kill(RUNNER)
            await self.start(RUNNER)
        else:
            is_program = victim == "program"
            assert self.kill_agents(PROGRAM_ARGUMENTS[self.agent] if is_program else b"-acp")


# A sandbox changes how the runner sees processes and how they die, so those tests repeat there.
SANDBOXED = suites.mark_variants(["claude-sandbox", "codex-sandbox"], every=2)
also_sandboxed = pytest.mark.parametrize("chain", ["claude", "codex", *SANDBOXED], indirect=True)


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=["claude", "codex"])
async def chain(request):
    agent, _, sandbox = request.param.partition("-")
    with AgentLab() as lab:
        async with WorkChain(lab, agent, sandbox=bool(sandbox)) as made:
            yield made


@pytest_asyncio.fixture(loop_scope="module")
async def chat(chain):
    async with NioPerson(chain.person.url, "ann") as person:
        made = Chat(person, await person.room(GHOST))
        yield made
        print(*(post["body"][:400] for post in made.posts("")), sep="\n---\n")  # noqa: T201


@also_sandboxed
async def test_each_kind_of_work_is_listed_and_stays_stopped(chain, chat):
    agent = chain.agent
    await chat.ask(f"WORD-kept {in_background(agent, './job slow')} THEN{{{{one}}}}")
    await chat.final("one")
    if agent == "claude":  # which holds its reply while a subagent works
        await chat.ask(call("CronCreate", cron="* * * * *", prompt="tick") + " THEN{{two}}")
        await chat.final("two")
        names = ["the command `./job slow`", "the timer `Every minute`"]
    else:
        await chat.ask(in_subagent(agent, "./job sub") + " THEN{{two}}")
        await chain.wait_for_job("sub")
        await chat.final("two")
        await chat.ask("/goal pass the tests")
        await chat.sees("pursuing")
        await until_true(lambda: len(chain.lab.prompts("pursuing")) > 2, PATIENCE_S, "own turns")
        names = [
            "the command `./job slow`",
            "the subagent `Helper`",
            "the command `./job sub`",
            "the goal `pass the tests`",
        ]

    status = await chat.command("!status")
    stopped = await chat.command("stop")
    assert stopped.startswith("Ended: ")
    for name in names:
        assert name in status
        assert name in stopped
    await chat.ask("what do you remember?")
    await chat.final("remembered: kept")
    assert "./job slow" in chain.lab.read_notes("what do you remember?")
    await chain.assert_still(had_timer=agent == "claude")
    assert await chat.command("!status") == "No open requests in this room."
    assert not chat.posts("was stopped")


async def test_new_ends_goals_and_timers_but_no_command(chain, chat):
    await chat.ask(in_background(chain.agent, "./job server") + " THEN{{one}}")
    await chat.final("one")
    if chain.agent == "claude":
        await chat.ask(call("CronCreate", cron="* * * * *", prompt="tick"))
    else:
        await chat.ask(call("create_goal", objective="pass the tests"))
    await chat.final("Every minute" if chain.agent == "claude" else "tool result")
    await chat.ask("!new")
    assert "job" not in (await chat.final("Ended: "))["body"]
    requests, ticks = chain.observe()
    await chain.stay_idle(had_timer=chain.agent == "claude")
    assert chain.observe()[0] == requests
    assert chain.observe()[1]["server.ticks"] > ticks["server.ticks"]
    assert "./job server" in await chat.command("!status")
    assert await chat.command("!stop") == "Ended: the command `./job server`."


@also_sandboxed
async def test_a_stop_of_a_request_ends_its_subagent_and_spares_a_server(chain, chat):
    await chat.ask(in_background(chain.agent, "./job dev") + " THEN{{one}}")
    await chat.final("one")
    task = in_subagent(chain.agent, "./job helper}} NEXT RUN{{./job next")
    await chat.ask(task + " THEN{{two}} HOLD{{never}}")
    await chain.wait_for_job("helper")
    await chat.ask("!stop")
    assert "may still run" not in (await chat.final("A further `!stop` ends"))["body"]
    assert await chat.command("!stop") == "Ended: the command `./job dev`."
    await chain.assert_still()
    assert not (chain.lab.work / "next.ticks").exists()


async def test_a_task_that_is_stopped_at_a_limit_stays_stopped(chain, chat):
    await chat.ask(in_background(chain.agent, "./job site") + " THEN{{one}}")
    await chat.final("one")
    await chat.ask(in_background(chain.agent, "./job checks") + " NEXT RUN{{./job gate}}")
    await chain.wait_for_job("gate")
    with chain.lab.usage_limit(time.time() + 3600):
        (chain.lab.work / "gate.go").touch()
        await chat.final("I will continue at")
    requests = chain.lab.count_requests()
    await chat.ask("!stop")
    assert "site" not in (await chat.final("Ended: the command `./job checks`"))["body"]
    await chain.stay_idle()
    assert "./job site" in await chat.command("!status")
    assert chain.lab.count_requests() == requests
    assert await chat.command("!stop") == "Ended: the command `./job site`."


async def test_a_subagents_usage_limit_is_a_failure(chain, chat):
    earlier = len(chain.lab.tool_results())
    await chat.ask(in_subagent(chain.agent, "./job limited") + " THEN{{I will push}}")
    await chain.wait_for_job("limited")
    await until_true(lambda: chain.lab.tool_results()[earlier:], PATIENCE_S, "the parent's reply")
    with chain.lab.usage_limit(time.time() + 3600):
        (chain.lab.work / "limited.go").touch()
        await chat.final("I will continue at")
    assert (await chat.final("I will push"))["body"] == "I will push"
    await chat.ask("!stop")
    await chat.sees("Canceled by")

    async def is_idle():
        """Late output is an open request until the bridge has posted or dropped it."""
        status = await chat.command("!status")
        assert "retry" not in status
        return status == "No open requests in this room."

    await until_async(is_idle, PATIENCE_S, "no open request")
    assert len(chat.posts("I will continue")) == 1


@also_sandboxed
@pytest.mark.parametrize("victim", ["program", "adapter", "runner"])
async def test_a_kill_between_two_calls_is_retried(chain, chat, victim):
    await chat.ask(f"RUN{{{{echo {victim}}}}} THEN{{{{all done}}}} HOLD{{{{{victim}}}}}")
    await until_true(lambda: chain.is_after_call(f"echo {victim}"), PATIENCE_S, "the call's end")
    await chain.kill_part(victim)
    await chat.sees("I will continue")
    await chat.ask("!stop")
    await chat.person.until(lambda: chat.posts("Canceled") + chat.posts("was stopped"), "the stop")


@pytest.mark.parametrize("chain", ["claude", "claude-sandbox"], indirect=True)
async def test_a_kill_after_claude_has_stopped_its_server_is_retried(chain, chat):
    steps = [
        call("Bash", command="./job own", run_in_background=True),
        call("TaskStop", task_id="@JOB"),
        "RUN{{echo stopped}} THEN{{all done}} HOLD{{never}}",
    ]
    await chat.ask(" NEXT ".join(steps))
    await until_true(lambda: chain.is_after_call("echo stopped"), PATIENCE_S, "the call's end")
    await chain.kill_part("runner")
    await chat.sees("I will continue")
    await chat.ask("!stop")
    await chat.person.until(lambda: chat.posts("Canceled") + chat.posts("was stopped"), "the stop")


@also_sandboxed
@pytest.mark.variant("kind", "victim")
@pytest.mark.parametrize("kind", [in_background, in_subagent])
@pytest.mark.parametrize("victim", ["program", "adapter", "runner"])
async def test_nothing_is_called_finished_without_its_marker(chain, chat, rng, kind, victim):
    """A kill comes at a seeded moment: in the request, or after it, while the work goes on."""
    name = f"{kind.__name__}-{victim}"
    hold = rng.choice(["HOLD{{never}}", ""])
    await chat.ask(f"WORD-{victim} {kind(chain.agent, f'./job {name}')} THEN{{{{soon}}}} {hold}")
    await chain.wait_for_job(name)
    await at(time.monotonic() + rng.uniform(0, 4))
    await chain.kill_part(victim)
    notice = (await chat.final(STARTED))["body"]
    assert "Finished" not in notice
    assert "I will continue" not in notice
    assert not (chain.lab.work / f"{name}.done").exists()
    await chat.ask(f"go on after {name}")
    await chat.final(f"remembered: {victim}")
    assert STARTED in chain.lab.read_notes(f"go on after {name}")


@also_sandboxed
async def test_the_end_of_a_command_causes_one_turn(chain, chat):
    earlier = len(chain.lab.prompts("Background work has ended"))
    await chat.ask(f"WORD-woken {in_background(chain.agent, './job check; exit 1')} THEN{{{{ok}}}}")
    await chat.final("ok")
    (chain.lab.work / "check.go").touch()
    await chat.final("remembered: woken")
    await chain.assert_still()
    wakes = chain.lab.prompts("Background work has ended")[earlier:]
    assert len(wakes) == (chain.agent == "codex")  # Claude wakes itself
    assert len(chat.posts("remembered: woken")) == 1
    assert await chat.command("!status") == "No open requests in this room."


@pytest.mark.parametrize("chain", ["codex"], indirect=True)
async def test_codex_is_not_woken_for_a_result_that_it_has_fetched(chain, chat):
    await chat.ask(in_background("codex", "./job polled") + " THEN{{one}}")
    await chat.final("one")
    poll = 'CALL{{write_stdin {"session_id": @JOB, "chars": "", "yield_time_ms": 20000} }}'
    await chat.ask(poll + " THEN{{two}}")
    await until_true(lambda: chain.lab.prompts("write_stdin"), PATIENCE_S, "the poll")
    (chain.lab.work / "polled.go").touch()
    await chat.final("two")
    await chain.assert_still()
    assert not chain.lab.prompts("ended: `./job polled`")


async def test_a_limit_in_a_turn_of_its_own_is_a_failure(chain, chat):
    if chain.agent == "claude":
        await chat.ask(in_background("claude", "./job suite") + " THEN{{pursuing}}")
    else:
        await chat.ask("/goal pass the tests")
    await chat.sees("pursuing")
    with chain.lab.usage_limit(time.time() + 3600):
        (chain.lab.work / "suite.go").touch()
        await chat.final("I will continue at")
    assert not chat.posts("hit your")
    await chat.ask("!retry")
    await until_true(lambda: chain.lab.prompts(GO_ON), PATIENCE_S, "the retry")


async def test_the_progress_message_says_how_long_opencode_has_been_silent():
    with AgentLab() as lab:
        async with (
            WorkChain(lab, "opencode") as chain,
            NioPerson(chain.person.url, "ann") as person,
        ):
            chat = Chat(person, await person.room(GHOST))
            await chat.ask("HTTP429 AFTER7200")
            await person.say(await person.room(GHOST), "HTTP429 AFTER7200")  # in a direct chat

            def count_notices():
                events = [one for room in person.timeline.values() for one in room]
                return sum(SILENT in str(one["content"].get("body")) for one in events) >= 2

            await person.until(count_notices, "both progress messages", 120)


@pytest.mark.parametrize("chain", ["claude"], indirect=True)
async def test_a_wakeup_fires_or_is_refused_at_once(chain, chat):
    durable = call("CronCreate", cron="* * * * *", prompt="tick", durable=True)
    await chat.ask(durable)
    await chat.final("no durable timers")
    wakeup = call("ScheduleWakeup", delaySeconds=60, prompt="SAY{{awake}}", reason="test")
    await chat.ask(wakeup + " THEN{{later}}")
    await chat.final("later")
    assert "a timer" in await chat.command("!status")
    await chat.person.until(lambda: chat.posts("awake"), "the timer", 180)
    assert await chat.command("!status") == "No open requests in this room."

    await chat.ask(call("CronCreate", cron="0 0 1 6 *", prompt="tick"))
    await chat.final("will not fire, because background work ends 4 hours after")
    await chat.command("!stop")
    await chat.ask(wakeup)
    await chat.final("no wakeup was scheduled")  # Claude refuses it, so the runner need not
    assert await chat.command("!status") == "No open requests in this room."
