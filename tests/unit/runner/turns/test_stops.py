"""A stop or a timeout ends the commands that its request has started, and says what is left."""

import os
import signal

import pytest

from corral.core.failures.kinds import Leftover
from corral.core.failures.texts import LEFTOVERS
from corral.local.servers.wait import until_true
from corral.runner.acp import agent_control
from corral.runner.acp.output import late_output
from corral.runner.protocol.messages import Finished, Go, Kill, Late
from corral.runner.supervision import processes, termination
from corral.runner.supervision.processes import Reaction
from corral.runner.vendors import claude
from tests.suites import sample_cases
from tests.unit.runner.runner_host import WAIT_S
from tests.unit.runner.turns.conftest import STUB

SPARED = f"{LEFTOVERS[Leftover.EARLIER_RUN]} {LEFTOVERS[Leftover.STOP_AGAIN]}"
SERVER = "sh sleep 600 >/dev/null 2>&1 & echo $!"
# The child reports the start, because dash's children drop a signal that comes before their exec.
WORK = """sh -c 'echo $PPID >"$HOME/started"; exec sleep 600'; touch "$HOME/done\""""
CLEAN_UP = "trap 'sleep 0.05; touch \"$HOME/cleaned\"; exit' TERM"


def is_alive(pid):
    process = processes.read(int(pid))
    return process is not None and process.alive


async def start_work(runner, text, **fields):
    """Return the turn, and the pid that its command writes once it runs."""
    turn = (await runner.prepare(text, **fields)).turn
    runner.table.handle(Go(turn, 1))
    file = runner.folder / "started"
    return turn, await until_true(lambda: file.exists() and file.read_text(), WAIT_S, "a command")


async def stop(runner, text, **fields):
    """Stop a request whose command runs, and return what the notice says about leftovers."""
    turn, pid = await start_work(runner, text, **fields)
    runner.table.handle(Kill(turn, 1, "cancel"))
    result = (await runner.wait_for(Finished)).result
    assert result.outcome == "killed"
    assert not is_alive(pid)
    assert not (runner.folder / "done").exists()
    return result.failure.split_work(result.work.decode())[0]


# The second dies with its parent, as a command in a sandbox does.
@pytest.mark.parametrize("launcher", sample_cases(["setsid", "setpriv --pdeathsig KILL"], every=2))
async def test_a_stop_lets_a_command_clean_up_and_spares_an_earlier_server(runner, launcher):
    await runner.start()
    server = await runner.say(SERVER)
    (runner.folder / "deploy").write_text(f"{CLEAN_UP}; {WORK}")
    command = f'sh {launcher} sh "$HOME/deploy"; touch "$HOME/done"'
    assert await stop(runner, command) == SPARED
    assert (runner.folder / "cleaned").exists()
    assert await runner.say("hello") == "hello"
    assert is_alive(server)


@pytest.mark.parametrize(
    ("blocked", "reaction"),
    [({signal.SIGTERM}, Reaction.HANDLES), (signal.valid_signals(), Reaction.DIES)],
    ids=["waiting for SIGTERM", "a shell that is starting a command"],
)
def test_blocking_every_signal_is_no_sign_of_a_handler(blocked, reaction):
    pid = os.posix_spawnp("sleep", ["sleep", "600"], os.environ, setsigmask=blocked)
    try:
        assert processes.read_reaction(pid) is reaction
    finally:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


async def test_an_exec_program_cleans_up_and_is_not_taken_for_finished(runner):
    await runner.start(kind="exec", command=["sh", "-c", f"echo half; {CLEAN_UP} && {WORK}"])
    await stop(runner, "go")
    assert (runner.folder / "cleaned").exists()


async def test_a_command_that_ignores_sigterm_is_killed(runner, monkeypatch):
    await runner.start()
    assert await stop(runner, f"sh trap '' TERM; {WORK}") == ""


async def test_a_timeout_ends_only_its_own_commands(runner, clock):
    await runner.start(turn_timeout_s=777)
    server = await runner.say(SERVER)
    _, pid = await start_work(runner, f"sh {CLEAN_UP}; {WORK}")
    clock.advance(777)
    result = (await runner.wait_for(Finished)).result
    assert (result.outcome, result.work.decode()) == ("timeout", SPARED)
    assert (runner.folder / "cleaned").exists()
    assert (is_alive(pid), is_alive(server)) == (False, True)


async def test_a_stop_at_a_question_ends_the_requests_commands(runner):
    await runner.start(late_output=True)
    server = await runner.say(SERVER)
    question = await runner.run(f'{SERVER} >"$HOME/started"\nrun deploy')
    runner.table.handle(Kill(question.approval, 1, "cancel"))
    assert (await runner.wait_for(Late)).result.reply.decode() == SPARED
    assert not is_alive((runner.folder / "started").read_text())
    assert is_alive(server)


@pytest.mark.suite("ci")
async def test_an_earlier_servers_new_worker_is_spared(runner):
    await runner.start()
    worker = 'read _ <"$CONTINUE"; sleep 600 & echo $! >"$HOME/worker"; wait'
    await runner.say(f"sh ({worker}) >/dev/null 2>&1 &")
    await stop(runner, f'sh echo >"$CONTINUE"; until [ -s "$HOME/worker" ]; do :; done; {WORK}')
    assert is_alive((runner.folder / "worker").read_text())


async def test_a_command_in_an_earlier_shell_ends_with_that_shell(runner):
    await runner.start()
    await runner.say('sh sh <>"$CONTINUE" >/dev/null 2>&1 &')
    job = 'sh -c \'echo $$ >"$HOME/started"; exec sleep 600\'; touch "$HOME/done"\n'
    (runner.folder / "job").write_text(job)
    assert (
        await stop(runner, 'sh cat "$HOME/job" >"$CONTINUE"; sleep 600')
        == LEFTOVERS[Leftover.EARLIER_ENDED]
    )


async def test_an_agent_that_does_not_stop_takes_earlier_commands_with_it(runner, clock):
    clock.skip_waits(agent_control.AgentControl.perform_slow, 3)
    await runner.start()
    server = await runner.say(SERVER)
    assert await stop(runner, f"sh {WORK}\nsteer never") == LEFTOVERS[Leftover.EARLIER_ENDED]
    assert not is_alive(server)


async def test_a_process_that_outlives_sigkill_is_returned(clock, monkeypatch, blockbuster):
    blockbuster.deactivate()
    signals = []
    monkeypatch.setattr(processes, "send_signal", lambda _, number: signals.append(number))
    survivor = processes.read(os.getpid())
    clock.stop()
    clock.skip_waits(termination)
    assert await termination.terminate(lambda: [survivor]) == [survivor]
    assert signals[-1] == signal.SIGKILL


@pytest.mark.suite("ci")
async def test_a_command_that_cannot_be_killed_is_reported(runner, clock, monkeypatch):
    await runner.start()
    turn, pid = await start_work(runner, f'{SERVER} >"$HOME/started"\nsh sleep 600')
    send = processes.send_signal
    with monkeypatch.context() as patch:
        patch.setattr(processes, "send_signal", lambda p, n: p.pid != int(pid) and send(p, n))
        runner.table.handle(Kill(turn, 1, "cancel"))
        async with clock.passing_timers(termination):
            result = (await runner.wait_for(Finished)).result
        assert result.work.decode().startswith(LEFTOVERS[Leftover.MAY_RUN])


async def test_claude_may_use_no_tool_when_it_reacts_to_the_stop(runner, clock):
    clock.skip_waits(late_output.LateOutput.wait_until_silent, 15)
    await runner.start(command=[*STUB, claude.NAME], late_output=True, permissions="allow")
    await stop(runner, f"sh {WORK}\nend\nrun deploy")
    runner.resume_agent()
    assert await until_true(lambda: runner.decisions, WAIT_S, "a response") == ["cancelled"]
    assert (await runner.say("run deploy")).endswith("allow_once")


async def test_commands_stay_after_a_models_error(runner):
    await runner.start()
    server = await runner.say(SERVER)
    for error in ("odd", "429 Too Many Requests"):
        result = await runner.run(f"error {error}")
        assert (result.outcome, result.work.decode()) == ("agent_error", LEFTOVERS[Leftover.KEPT])
        assert is_alive(server)
    assert (await runner.run("error odd")).work == b""  # the agent itself may be broken
    assert not is_alive(server)
