"""The console in Chromium, on `corral up --bridge` after each of its services was killed.

`CORRAL_SCREENSHOT=docs/images/console.png` renews the picture in the manual. The test's directory
keeps screenshots of three widths and both colour schemes.
"""

import asyncio
import json
import os
import shutil
from pathlib import Path

import asyncpg
import pytest

from corral.local.servers.wait import until
from corral.local.stack.topology import passable_base
from tests.contract.local.kit import WAIT_S, Shell
from tests.harness import browser
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.console import Console
from tests.harness.issue_rows import BACKLOG, REPOSITORY, add_backlog

pytestmark = pytest.mark.timeout(900)

AGENT = (
    'read -r text; case $text in *hang*) touch "$0"; exec tail -f /dev/null;; esac; echo "$text"'
)
FROZEN = ("redis", "runner")
HOSTILE = "<img src=x onerror=alert(1)>"
# Earlier jobs, so that the chart has a day to show.
HISTORY = """
INSERT INTO bridge_delegations (seq, job_id, event_id, room_id, ghost, sender, a2a_message_id,
                                state, reason, created_at, terminal_at) OVERRIDING SYSTEM VALUE
SELECT -n, md5(n::text), '$' || n, '!ops:corral.test', 'echo',
       CASE n WHEN 1 THEN '@eve' || chr(8238) ELSE '@alice' END || ':corral.test', n,
       CASE WHEN n % 31 = 0 THEN 'denied' ELSE 'delivered' END,
       CASE WHEN n % 31 = 0 THEN 'canceled' WHEN n = 90 THEN 'task_failed' ELSE 'answered' END,
       at, at + (4 + n * 37 % 11 + 3 * sin(n / 20.0)) * interval '1 s'
  FROM generate_series(1, 200) AS n,
       LATERAL (SELECT now() - (n * 6.4 + 90 * sin(n / 16.0)) * interval '1 min') AS t (at)
"""
LONG_CAUSE = """
UPDATE bridge_delegations SET cause = 'The agent ended with an error. (the API key has expired)'
 WHERE reason = 'task_failed'
"""
# The task of issue 1 gets a real job, and that of issue 17 a stopped one.
GIVE_JOBS = """
UPDATE bridge_delegations
   SET origin = 'issue', issue = CASE ghost WHEN 'scout' THEN 'backlog-1' ELSE 'backlog-17' END,
       reason = CASE ghost WHEN 'scout' THEN reason ELSE 'task_canceled' END,
       canceled_by = CASE ghost WHEN 'echo' THEN '@bob:example.org' END
 WHERE ghost = 'scout' AND reason = 'answered' OR event_id = '$31'
"""


class Stack:
    def __init__(self, shell):
        self.shell, self.console = shell, Console(shell.printed)

    def query(self, statement):
        return self.on_ledger(lambda connection: connection.fetchval(statement))

    def on_ledger(self, work):
        async def fetch():
            connection = await asyncpg.connect(self.shell.glob("database")[0].read_text())
            try:
                return await work(connection)
            finally:
                await connection.close()

        return asyncio.run(fetch())

    def wait_for(self, **filters):
        found = lambda: self.console.get("messages", **filters)["messages"]  # noqa: E731
        return until(found, WAIT_S, f"a message with {filters}")[0]

    async def say(self, text):
        async with self.shell.room() as (person, room_id):
            await person.say(room_id, text, mention=[f"{text.split()[0]}:corral.test"])

    def interrupt_a_run(self):
        """Kill every service during a run. Only the runner's death loses the outcome."""
        asyncio.run(self.say("@scout hang on to the secret"))
        until((self.shell.folder / "running").exists, WAIT_S, "the run to start")
        self.shell.kill("bridge", "gateway", "daemon", "runner")
        return self.wait_for(state="unknown")


@pytest.fixture(scope="module")
def stack():
    ready_to_start()
    shell = Shell(passable_base("corral-console-"))
    try:
        command = json.dumps(["sh", "-c", AGENT, str(shell.folder / "running")])
        config = f"demo = true\n[bridge]\n[agents.scout]\ncommand = {command}\n"
        (shell.folder / "corral.toml").write_text(config)
        with shell.up("--config", "corral.toml"):
            made = Stack(shell)
            made.query(HISTORY)
            made.query(LONG_CAUSE)
            assert shell.say("the secret") == "the secret"
            made.unknown = made.interrupt_a_run()
            until(lambda: made.console.get("status")["healthy"], WAIT_S, "the restarts")
            yield made
    finally:
        shutil.rmtree(shell.folder, ignore_errors=True)


def visit(stack, scenario, folder, **more):
    given = {"link": stack.console.link, "scenario": scenario, "folder": str(folder), **more}
    seen = browser.run_script(Path(__file__).with_name("console.cjs"), given)
    assert seen.pop("problems") == []
    assert "secret" not in json.dumps(seen)
    return seen


def test_each_request_is_listed_once_by_its_first_service(stack):
    listed = json.loads(stack.shell.run("messages", "--agent", "scout", "--json").stdout)
    assert [(one["service"], one["state"]) for one in listed["messages"]] == [
        ("a2a-bridge", "unknown"),
        ("a2a-bridge", "answered"),
    ]
    states = stack.console.get("activity")["total"]["states"]
    assert states == {"answered": 194, "cancelled": 6, "failed": 1, "unknown": 1}


def test_the_unknown_outcome_and_its_cause_are_one_click_away(stack, tmp_path):
    manual = os.environ.get("CORRAL_SCREENSHOT", str(tmp_path / "manual.png"))
    seen = visit(stack, "investigate", tmp_path, manual=manual)
    assert seen["verdict"] == "2 requests need attention"
    assert seen["figures"][:2] == ["202", "96%"]
    assert seen["byMouse"] == seen["byKeyboard"]
    why, advice, timeline = seen["byMouse"]
    assert "The outcome is unknown." in why
    assert "cowboy's runner is killed" in why
    assert f"corral dismiss {stack.unknown['id']}" in advice
    assert "docs/runbooks/bridge.md#a-job-is-unresolved" in advice
    assert all(place in timeline for place in ("Bridge", "Gateway", "cowboy", "Run started"))
    assert seen["backgrounds"]["light"] != seen["backgrounds"]["dark"]


def test_the_page_updates_itself_and_shows_names_as_text(stack, tmp_path):
    asyncio.run(stack.say("@echo !schedule every 2h the secret"))
    until(lambda: stack.console.get("tables")["schedules"]["rows"], WAIT_S, "the schedule")
    asyncio.run(stack.say("@echo ask the secret"))
    stack.wait_for(state="question")
    script = (
        '. "$0"; exec "$1" -m corral.cowboy.main send scout echo --content secret --sender "$2"'
    )
    (env,) = stack.shell.glob("bridge/env")
    send = ["sh", "-c", script, str(env), stack.shell.program[0], HOSTILE]
    seen = visit(stack, "watch", tmp_path, send=send, env=stack.shell.env)
    assert "@you:corral.test" in seen["questions"]
    assert "every 2 hours" in seen["tables"]
    (question,) = stack.console.get("messages", state="question")["messages"]
    causes = stack.console.get("timeline", id=question["id"])["causes"]
    assert causes == ["The agent has asked a question, which only @you:corral.test can answer."]
    assert all(text in seen["tables"] for text in ("every 2", "No webhook", "available"))
    assert seen["senders"] == [HOSTILE, "@eve\\u202e:corral.test"]
    assert seen["focusKept"]
    assert "since must be an age" in seen["badFilter"]


def test_nothing_looks_healthy_while_a_process_is_frozen(stack, tmp_path):
    pids = {name: int(stack.shell.glob(f"pids/{name}")[0].read_text()) for name in FROZEN}
    with stack.shell.console() as console:
        pids["console"] = console.pid
        seen = visit(stack, "freeze", tmp_path, link=console.link, pids=pids)
    assert all("unhealthy" in seen[name]["verdict"] for name in FROZEN)
    assert seen["console"]["verdict"] == "No current data"
    assert not any("healthy" in one["health"] for one in seen.values())


def test_without_the_bridges_database_the_gateway_lists_the_requests(stack, tmp_path):
    broken = tmp_path / "env"
    (tmp_path / "database").write_text(f"postgresql:///bridge?host={tmp_path}")
    lines = stack.shell.glob("bridge/env")[0].read_text()
    broken.write_text(f"{lines}export BRIDGE_DATABASE_FILE={tmp_path}/database\n")
    with stack.shell.console("--dir", str(tmp_path)) as console:
        seen = visit(stack, "read", tmp_path, link=console.link)
        stack.shell.run("dismiss", stack.unknown["id"])
        shutil.copy(stack.shell.glob("dismissed.json")[0], tmp_path)
        assert console.get("messages", attention=1)["messages"] == []
    assert seen["verdict"] == "1 service is unhealthy, and 1 request needs attention"
    assert "Bridge is unavailable" in seen["attention"]
    assert "outcome unknown" in seen["attention"]


def test_issue_tasks_have_the_states_of_the_list(stack, tmp_path):
    stack.on_ledger(lambda sql: add_backlog(sql, room_id="!ops:corral.test"))
    stack.query(GIVE_JOBS)
    seen = visit(stack, "backlog", tmp_path)
    listed = json.loads(stack.shell.run("messages", "--origin=issue", "--json").stdout)["messages"]
    table = stack.shell.run("messages", "--origin=issue").stdout
    assert len(listed) == len(BACKLOG)
    for message, cell, line in zip(listed, seen["states"], table.splitlines()[1:], strict=True):
        words = message["issue"]["text"].partition(";")[0]  # the facts may turn stale meanwhile
        assert message["issue"]["label"] in cell
        assert words in cell
        assert words in line
    assert "the model's account has no credit" in seen["attention"]
    assert seen["link"] == f"{REPOSITORY}/pull/101"
    assert all(text in seen["cards"]["1"] for text in ("$1234.50", "Run started", "Review its"))
    assert "It was stopped by @bob:example.org." in seen["cards"]["17"]
    assert "waits for its turn" in seen["cards"]["19"]
    assert "The operator must add credit" in seen["cards"]["22"]
    assert "waits for its turn" in stack.shell.run("trace", "#19", status=64).stderr
    assert "now: ready (pull request 101 is ready" in stack.shell.run("trace", "issue 1").stdout
    stack.shell.run("dismiss", "--all")
    assert stack.console.get("messages", attention=1)["total"] == 0

    # A failed search must not look like a task that has no job.
    stack.query("UPDATE bridge_delegations SET a2a_message_id = 'backlog-1' WHERE event_id = '$2'")
    assert "several messages" in str(stack.console.get("timeline", status=400, id="backlog-1"))
