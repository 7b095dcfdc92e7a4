"""`corral console` and `corral messages` on cowboy alone. test_console_page.py adds Matrix."""

import asyncio
import json
import os
import signal
import socket
from dataclasses import replace

import pytest

from corral.core.clock import wall_ms
from corral.core.diagnosis.listing import OVERDUE_MS, Query
from corral.local.agents.scripted import prompt_for
from corral.local.servers.wait import until
from corral.local.stack.cowboy import RUNNER
from corral.local.stack.operator_env import leave_only, write_environment
from tests.contract.kit import AGENT, House
from tests.contract.live import Live, turn_of
from tests.contract.local.kit import WAIT_S, Shell
from tests.harness.console import Console

FAILING = 'read -r text; case $text in *fail*) echo "$text" >&2; exit 3;; esac; echo "$text"'


def test_up_serves_its_console_only_with_the_token_and_without_content(reachable):
    shell = Shell(reachable)
    with shell.up("--", "sh", "-c", FAILING):
        console = Console(shell.printed)
        console.check_files()
        bearer = {"Authorization": f"Bearer {console.token}"}
        for target in ("/", "/console.js", "/api/messages", "/api/status", "/x", "/?token=%C3"):
            assert console.request(target)[0] == 401
            assert console.request(target, Authorization="Bearer wröng")[0] == 401
        assert console.request(f"/api/messages?token={console.token}")[0] == 401
        for host in ("example.org", "127.0.0.1.example.org", "localhost@example.org", ""):
            assert console.request("/api/messages", Host=host, **bearer)[0] == 403
        assert console.request("/api/messages", Host="localhost:8470", **bearer)[0] == 200
        assert console.request("/api/messages", "POST", **bearer)[0] == 405
        assert "state must be" in console.get("messages", 400, state="odd")["error"]["message"]
        assert console.get("timeline", 400, id="--show-content")["error"]["code"] == "usage"

        shell.start("say", "a secret that fails").communicate()
        (message,) = until(
            lambda: console.get("messages", attention=1)["messages"], WAIT_S, "the failure"
        )
        assert (message["state"], message["reason"]) == ("failed", "exit_nonzero")
        timeline = console.get("timeline", id=message["id"])
        assert timeline["causes"][0] == "Its program ended with an error (exit status 3)."
        assert timeline["next"]["commands"][-1] == f"corral trace {message['id']}"
        assert timeline["message"] == message
        assert "a secret" not in json.dumps([message, timeline])
        assert "a secret" in shell.run("trace", message["id"]).stdout  # the agent's stderr
        assert f"corral dismiss {message['id']} --dir" in timeline["dismiss"]
        assert "no request that needs" in shell.run("dismiss", "other", status=64).stderr
        shell.run("dismiss", message["id"])
        assert console.get("messages", attention=1)["messages"] == []
    with pytest.raises(ConnectionRefusedError):
        until(lambda: console.request("/")[0] != 401, WAIT_S, "the console to stop")


def test_a_port_in_use_is_reported(reachable):
    shell = Shell(reachable)
    shell.env["COWBOY_CONFIG_DIR"] = str(reachable)
    with socket.create_server(("127.0.0.1", 0)) as taken:
        error = shell.run("console", "--port", str(taken.getsockname()[1]), status=69).stderr
    assert "Address already in use" in error


def test_a_hung_daemon_is_reported_until_it_responds_again(reachable):
    shell = Shell(reachable)
    with shell.up("--", "rev"):
        console, pid = Console(shell.printed), int(shell.glob("pids/daemon")[0].read_text())
        shell.say("hello")
        os.kill(pid, signal.SIGSTOP)
        try:
            assert "did not respond" in console.get("messages")["unavailable"]["cowboy scout"]
            assert not console.get("status")["healthy"]
            assert "cowboy scout is unavailable" in shell.run("messages", status=1).stderr
        finally:
            os.kill(pid, signal.SIGCONT)
        until(lambda: console.get("messages")["messages"], WAIT_S, "the list to return")


@pytest.mark.parametrize(("name", "text"), [("redis", "Redis"), ("runner", "the runner")])
def test_status_reports_a_frozen_process_at_once(reachable, name, text):
    shell = Shell(reachable)
    with shell.up("--", "rev"):
        pid = int(shell.glob(f"pids/{name}")[0].read_text())
        os.kill(pid, signal.SIGSTOP)
        try:
            assert f"{text} did not respond" in shell.run("status", status=1).stdout
        finally:
            os.kill(pid, signal.SIGCONT)
        assert shell.say("hello") == "olleh"


def operate(house):
    """Return a function that runs `corral messages` on this deployment."""
    leave_only(AGENT, house.topology)
    write_environment(house.deployment)

    async def run(*words):
        return (
            await asyncio.to_thread(Shell(house.base).run, "messages", "--dir", ".", *words)
        ).stdout

    return run


async def test_pages_have_each_request_once_and_names_stay_text(one_backend):
    async with House(one_backend, only=("echo",)) as house:
        await house.start()
        run, hostile = operate(house), "\u202eevil\u2028<b>"
        senders = [hostile if n % 3 == 0 else "bob" for n in range(7)]
        entries = [await house.send("echo", "secret", sender=sender) for sender in senders]
        await house.until_answered("echo", entries)

        listed, cursor = [], ""
        while cursor is not None:
            page = json.loads(await run("--limit", "3", "--cursor", cursor, "--json"))
            listed += [message["id"].rpartition(".")[2] for message in page["messages"]]
            cursor = page["cursor"]
            await house.until_answered("echo", [await house.send("echo", "meanwhile")])
        assert listed == entries[::-1]

        _, *rows = (await run("--sender", hostile)).splitlines()
        assert [row.split()[2:7] for row in rows] == [
            ["redis", "\\u202eevil\\u2028<b>", "-", AGENT, "answered"]
        ] * 3
        assert await run("--until", "1h") == "no matching request\n"
        assert await run("--attention") == "nothing needs attention\n"


async def test_running_turns_become_stuck_and_interrupted_ones_held(one_backend):
    changes = {"a2a": {"on_interrupt": "hold"}}
    async with House(one_backend, only=("a2a",), changes=changes) as house:
        await house.start()
        run = operate(house)
        await house.send("a2a", prompt_for(b"long", work_s=600))

        async def states(**more):
            query = vars(replace(Query(wall_ms()), **more))
            return [row["state"] for row in (await house.ask("requests", query=query))["rows"]]

        await house.until_async(lambda: states(state="running"), "the run to start")
        assert await states(attention=True) == []
        assert await states(attention=True, now_ms=wall_ms() + OVERDUE_MS + 1) == ["stuck"]
        await house.slay(RUNNER)
        await house.start(RUNNER)
        await house.until_async(lambda: states(state="held"), "the turn to be held")
        assert (await run("--attention")).splitlines()[1].split()[6] == "held"
        assert await states(attention=True, now_ms=wall_ms() + 100 * OVERDUE_MS) == ["held"]


@pytest.fixture
def live(tmp_path):
    with Live(tmp_path) as made:
        made.tamq.start()
        yield made


async def test_a_wake_is_part_of_its_turn_and_another_tamq_message_is_a_request(live, one_backend):
    async with House(one_backend, only=("a2a",), changes=live.source()) as house:
        await house.start()
        operate(house)
        session = await live.open(house, "silent")
        entry = await house.send("a2a", "secret")
        await house.until(lambda: live.shown, "the wake to be shown")
        (wake,) = await live.receipts()

        def look():
            sent = live.tamq.run("send", "--repo", wake["target_repo"], "secret", "--json")
            shell = Shell(house.base)
            shell.env["TAMQ_SOCKET"] = str(live.tamq.socket)
            with shell.console("--dir", ".") as console:
                listed = console.get("messages")["messages"]
                timelines = [console.get("timeline", id=one["id"]) for one in listed]
                return json.loads(sent.stdout), timelines, console.get("status")

        sent, timelines, status = await asyncio.to_thread(look)
        live.end(session)
    assert [one["message"]["id"] for one in timelines] == [sent["message_id"], turn_of(entry)]
    assert [one["steps"][-1]["id"] for one in timelines] == [sent["message_id"], wake["message_id"]]
    assert timelines[0]["gap"] is None
    assert status["healthy"]
    assert "secret" not in json.dumps([timelines, status])
