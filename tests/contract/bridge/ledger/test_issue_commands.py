"""`!issue` accepts each issue once and says so, and the listings know tasks by their issue."""

import asyncio
from dataclasses import replace

import pytest

from corral.bridge import ids, ports
from corral.bridge.chat import issue_replies
from corral.bridge.intake.notices import room_notices
from corral.bridge.issues import arguments, lists
from corral.bridge.issues import command as issue_command
from corral.bridge.ledger.issue_tasks import issues
from corral.bridge.ledger.operators import admin, explanations, listing
from corral.bridge.scheduler import loop
from corral.core.chat.commands import AgentKind
from corral.core.diagnosis.listing import Query
from corral.core.wire import issue_terms
from corral.core.wire import issues as wire
from corral.core.wire.issues import Entry, IssueState, Model, OtherProject, Report
from tests.contract.bridge.ledger.chat import DIRECT, SCOUT
from tests.contract.bridge.ledger.kit import ALICE, BOB, ROOM

pytestmark = pytest.mark.suite("ci")
URL = "https://forge.example/team/shop"
FORGE_TIME_S = 1_000_000_000  # its clock is far from ours
NUMBERS = "SELECT array_agg(number ORDER BY seq) FROM bridge_issues"


class Runner:
    """Plays the agent's runner. An issue is open unless it is in `entries`, and no task ends."""

    def __init__(self, chat):
        self.chat = chat
        self.entries = {}
        self.refusal = ""
        self.model = Model()
        self.script = "task inf x"
        self.others = ()
        self.refused_choices = ()
        self.suggests_check = False
        self.queries = []
        self.tasks = []
        self.is_online = asyncio.Event()
        self.is_online.set()
        self._send = chat.agent.send
        chat.agent.send = self._receive
        chat.agent.card_answer = ports.Card(
            "agent", "1.0", chat=True, declared_kind=AgentKind.ACP, issue_processes=2
        )

    async def _receive(self, sent):
        if issue_terms.decode_query(sent.text):
            self.queries.append(sent)
            terms = issue_terms.Terms(model=self.model).encode()
            return ports.Task(ports.TaskView("query", "c", ports.TaskState.COMPLETED, terms))
        numbers = wire.decode_query(sent.text)
        if numbers is None:
            is_task = sent.chat and sent.chat.issue
            if is_task:
                self.tasks.append(sent.chat.issue)
            return await self._send(replace(sent, text=self.script) if is_task else sent)
        self.queries.append(sent)
        await self.is_online.wait()
        entries = [
            self.entries.get(one) or Entry(number=one, state=IssueState.OPEN) for one in numbers
        ]
        report = Report(
            project="shop", repository="r1", url=URL, entries=entries, refusal=self.refusal
        )
        report = replace(report, forge_time_s=FORGE_TIME_S, others=self.others)
        report = replace(report, refused_choices=self.refused_choices, model=self.model)
        report = replace(report, suggests_check=self.suggests_check)
        if project := wire.decode_project(sent.text):
            report = replace(report, project=project, repository=project, refusal="")
        return ports.Task(ports.TaskView("query", "c", ports.TaskState.COMPLETED, report.encode()))

    async def ask(self, command, sender=ALICE, room=DIRECT):
        event_id = await self.chat.write(command, sender, room)
        return (await self.chat.wait_for_post(event_id, room))["content"]["body"]


@pytest.fixture
async def runner(chat, monkeypatch):
    monkeypatch.setattr(loop, "INTERVAL_S", 0.05)
    monkeypatch.setattr(room_notices, "INTERVAL_S", 0.05)
    monkeypatch.setattr(issue_command, "RETRY_S", 0.02)
    return Runner(chat)


@pytest.mark.suite("quick")
async def test_one_reply_says_what_was_taken_and_why_the_rest_was_not(chat, runner, monkeypatch):
    monkeypatch.setattr(issues, "WAITING_MAX", 2)
    runner.entries = {
        1: Entry(number=1, state=IssueState.OPEN, title="`[x](y)\n@room", digest="d1"),
        2: Entry(number=2, state=IssueState.CLOSED),
        3: Entry(number=3, state=IssueState.OPEN, open_pull=30),
        4: Entry(number=4, state=IssueState.OPEN, open_pull=40, is_other_home=True),
    }
    await chat.start()
    reply = await runner.ask(f"!issue 1 2 3 4 {URL}/issues/5 {URL}x/issues/6 7: Add tests.")
    taken, refused, _, _ = (part.splitlines()[1:] for part in reply.split("\n\n"))
    assert [line.split()[1] for line in taken] == ["#1", "#5"]
    assert refused == [
        "- #6: its link is not to this project's repository.",
        "- #2: it is closed.",
        "- #3: its pull request 30 is still open.",
        "- #4: it is already taken.",
        "- #7: 2 tasks already wait for this agent; send it again later.",
    ]
    rows = await chat.ledger.fetch("SELECT digest, instructions FROM bridge_issues ORDER BY seq")
    assert list(map(tuple, rows)) == [("d1", "Add tests."), ("", "Add tests.")]
    assert "it already has an open task" in await runner.ask("!issue 1")
    assert "it is already taken" in await runner.ask("!issue 1", BOB, ROOM)
    assert await chat.ledger.fetchval(NUMBERS) == [1, 5]


async def test_a_reply_that_takes_an_issue_passes_on_the_hint_to_set_a_check(chat, runner):
    runner.suggests_check = True
    await chat.start()
    assert "`--project-check shop='uv run pytest'`" in await runner.ask("!issue 1")
    assert "check" not in await runner.ask("!issue 1")


async def test_each_issue_gets_its_own_text_and_project(chat, runner):
    api = "https://forge.example/team/api"
    runner.others = (
        OtherProject(name="api", url=api),
        OtherProject(name="old", url=f"{api}/x/api"),
    )
    await chat.start()
    lines = ["#1: like #9", f"{api}/issues/1: add tests", "api#2", f"{api}2/issues/3 {URL}/pulls/4"]
    reply = await runner.ask("\n".join(["!issue:", *lines]))
    assert reply.splitlines()[:-2] == [
        "Taken, in `shop`:",
        "- #1 (with your instructions)",
        "",
        "Taken, in `api`:",
        "- #1 (with your instructions)",
        "",
        "Not taken:",
        "- #2: do you mean it in `api` or `old`? Choose one with `!project`, and send it again.",
        f"- #3: {issue_replies.NO_PROJECT}.",
        "- #4: it is a pull request.",
        "- #9: only mentioned in your text.",
    ]
    runner.refusal = "Choose a project first."
    assert "- #5: Choose a project first.\n" in await runner.ask("!issue 5 team/api#6")
    rows = await chat.ledger.fetch(
        "SELECT project, number, instructions FROM bridge_issues ORDER BY seq"
    )
    assert list(map(tuple, rows)) == [
        ("shop", 1, "like #9"),
        ("api", 1, "add tests"),
        ("api", 6, ""),
    ]


async def test_a_command_below_a_choice_counts_only_if_that_has_worked(chat, runner):
    await chat.start(order="conversation")  # or the later choices would wait for the endless task
    await chat.write("!project shop\n!model haiku\n!issue 12", room=DIRECT)
    await chat.wait_for_post("Taken", DIRECT)
    assert chat.prompts[0] == "!project shop\n!model haiku"
    await chat.wait_for(lambda: runner.tasks, "the task's start")
    event = chat.add_message("!model hiaku\n!issue 13", room=DIRECT)
    runner.refused_choices = (ids.job(event["event_id"], "scout"),)
    await chat.deliver(event)
    await chat.wait_for_post("has not taken effect", DIRECT)
    runner.refused_choices = None  # as from release 0.11
    await chat.write("!project shop !issue 14", room=DIRECT)
    await chat.wait_for_post("in a message of its own", DIRECT)
    assert "in line 2" in await runner.ask("!project other\n!issue 15 or 16")
    assert not any("other" in prompt or "!issue" in prompt for prompt in chat.prompts)
    assert await chat.ledger.fetchval(NUMBERS) == [12]


async def test_a_bare_retry_names_the_issue_of_each_choice(chat, runner):
    runner.script = "fail x"
    await chat.start()
    await runner.ask("!issue 7 8")
    await chat.wait_for_row("SELECT count(*) = 2 FROM bridge_issues WHERE state = 'ended'")
    question = await runner.ask("!retry")
    assert question.splitlines()[-2:] == ["- issue 7 in `shop`", "- issue 8 in `shop`"]


async def test_a_command_outlasts_a_restart_and_a_repeat_does_not_double_it(
    chat, runner, monkeypatch
):
    monkeypatch.setattr(issue_command, "ANNOUNCE_AFTER_S", 0.05)
    runner.is_online.clear()
    await chat.start()
    event = chat.add_message("!issue 12", room=DIRECT)
    await chat.deliver(event)
    await chat.wait_for_post("I keep trying", DIRECT)
    await chat.start()
    runner.is_online.set()
    await chat.wait_for_post("Taken", DIRECT)
    await chat.deliver(event)
    await runner.ask("!issues")
    assert len(chat.find_posts(event["event_id"], DIRECT)) == 2
    assert await chat.ledger.fetchval(NUMBERS) == [12]
    assert not await chat.ledger.fetchval("SELECT count(command) FROM bridge_room_notices")


async def test_the_hand_over_is_when_the_command_was_written_by_the_forges_clock(chat, runner):
    runner.is_online.clear()
    await chat.start()
    event = chat.add_message("!issue 12", room=DIRECT)
    await chat.deliver(event | {"unsigned": {"age": 600_000}})  # the bridge was down
    await chat.wait_for(lambda: runner.queries, "the query")
    agent_was_down = "UPDATE bridge_room_notices SET created_at = created_at - interval '1200 s'"
    await chat.ledger.execute(agent_was_down)
    runner.is_online.set()
    await chat.wait_for(lambda: runner.tasks, "the task")
    assert 1800 <= FORGE_TIME_S - runner.tasks[0].handed_over_s < 2100


async def test_an_issue_that_has_changed_before_its_query_is_not_taken(chat, runner):
    for number, age_s in {1: 900, 2: 300, 3: FORGE_TIME_S}.items():  # the last has no time
        changed_s = FORGE_TIME_S - age_s
        runner.entries[number] = Entry(number=number, state=IssueState.OPEN, changed_s=changed_s)
    await chat.start()
    event = chat.add_message("!issue 1 2 3", room=DIRECT)
    await chat.deliver(event | {"unsigned": {"age": 600_000}})
    reply = await chat.wait_for_post(event["event_id"], DIRECT)
    assert "- #2: it may have been edited since your message" in reply["content"]["body"]
    assert await chat.ledger.fetchval(NUMBERS) == [1, 3]
    runner.entries[2] = replace(runner.entries[2], changed_s=FORGE_TIME_S)  # just now
    await runner.ask("!issue 2")
    assert await chat.ledger.fetchval(NUMBERS) == [1, 3, 2]


async def test_stopping_everything_drops_a_command_that_has_no_reply_yet(chat, runner):
    runner.is_online.clear()
    await chat.start()
    await chat.write("!issue 12", room=DIRECT)
    await chat.wait_for(lambda: runner.queries, "the query")
    await chat.write("!stop all", room=DIRECT)
    runner.is_online.set()
    await chat.wait_for_post("you stopped this command", DIRECT)
    await chat.wait_for_post("before it took any issue", DIRECT)
    assert await chat.ledger.fetchval(NUMBERS) is None


async def test_a_command_that_cannot_run_says_why(chat, runner, monkeypatch):
    await chat.start()
    assert "`!issue 12 15`" in await runner.ask("!help")
    assert await runner.ask("!issue") == arguments.USAGE
    assert "Which issues do you mean" in await runner.ask("!issue 12 add tests")
    assert "send `!issue 903 904`" in await runner.ask("!issues 903 904")
    assert "Did you mean `!issue …`" in await runner.ask("!issues 903: add tests")
    runner.refusal = "Choose a project first."
    assert await runner.ask("!issue 12") == runner.refusal
    monkeypatch.setattr(issue_command, "ANNOUNCE_AFTER_S", 0)
    monkeypatch.setattr(issue_command, "TIMEOUT_S", 0)
    runner.is_online.clear()
    await chat.write("!issue 12", room=DIRECT)
    await chat.wait_for_post("Send the command again", DIRECT)
    monkeypatch.undo()
    chat.agent.card_answer = replace(chat.agent.card_answer, issue_processes=0)
    assert "no project with a token" in await runner.ask("!issue 12")
    assert "!issue" not in await runner.ask("!help")
    assert await chat.ledger.fetchval(NUMBERS) is None


async def test_the_operators_rows_agree_with_the_list_and_say_who_stopped_a_task(chat, runner):
    async def list_issues():
        found = await listing.list_requests(chat.ledger, Query(now_ms=0, origin="issue"))
        return [row["issue"] for one in found["ledgers"].values() for row in one["rows"]]

    await chat.start()
    await runner.ask("!issue 1 2")
    await chat.wait_for(lambda: runner.tasks, "the first task")
    reply = await runner.ask("!issues")
    rows = await list_issues()
    assert [one["state"] for one in rows] == ["queued", "running"]
    assert all(
        f"**{one['label'].title()}**\n- {one['number']}: {one['text']}" in reply for one in rows
    )
    await chat.write("!stop all", room=DIRECT)
    await chat.wait_for_row("SELECT bool_and(state = 'ended') FROM bridge_issues")
    assert [one["text"] for one in await list_issues()] == [f"stopped by {ALICE}"] * 2


async def test_the_listings_know_tasks_by_their_issue(chat, runner):
    other = "!other:example.org"
    chat.server.create_room(other, ALICE, SCOUT)
    runner.entries[2] = Entry(number=2, state=IssueState.OPEN, title="Odd total")
    await chat.start()
    await runner.ask("!issue 1 2 3 4 5")
    await chat.wait_for(lambda: chat.agent.sends, "the first task")
    end = """UPDATE bridge_issues
                SET state = 'ended', instructions = NULL, summarised = true, job_id = task_id,
                    reason = $2, pull_number = $3, ended_at = now() - $4 * interval '1 day'
              WHERE number = $1"""
    for values in ((3, "answered", 30, 6), (4, "task_cap", None, 0), (5, "answered", 50, 8)):
        await chat.ledger.execute(end, *values)
    await chat.ledger.execute(
        "INSERT INTO bridge_task_costs (ghost, task, cost)"
        " SELECT ghost, job_id, number FROM bridge_issues WHERE state = 'ended'"
    )
    overview = await runner.ask("!issues")
    assert overview.split("\n\n") == [
        "`shop`: 4 issues, $7.00",
        "**Needs you**\n- 4: it reached its cost cap (spent: $4.00)",
        "**Unchecked**\n- 3: pull request 30 has not been read",
        "**Running**\n- 1: running",
        "**Later**\n- 2 `Odd total`: waits for its turn",
        "Costs are estimates.",
    ]
    assert await runner.ask("!issues", room=other) == overview
    assert await runner.ask("!issues", room=ROOM) == lists.NO_TASKS
    await chat.ledger.execute("UPDATE bridge_task_costs SET is_guess = true")
    guessed = await runner.ask("!issues")
    assert guessed.startswith("`shop`: 4 issues, $7.00, a guess")

    status = await runner.ask("!status")
    assert "`issue 1`" in status
    await chat.ledger.execute("UPDATE bridge_issues SET reason = 'stopped' WHERE number = 1")
    assert "- 1: stopping" in await runner.ask("!issues")
    assert "Issue tasks that wait: 2." in status
    found = await listing.list_requests(chat.ledger, Query(now_ms=0, origin="issue"))
    assert found["ledgers"][listing.LEDGER]["rows"] == []
    rows = {row["origin_name"]: row for row in found["ledgers"][listing.BACKLOG]["rows"]}
    row, waiting = rows["1"], rows["2"]
    assert (row["sender"], row["issue"]["text"], waiting["state"]) == (ALICE, "stopping", "queued")
    for any_id in ("issue:2", waiting["id"]):
        explained = await listing.explain_jobless_task(chat.ledger, any_id)
        assert explained.message == "scout's task for issue 2 waits for its turn"
    assert await listing.explain_jobless_task(chat.ledger, "issue:1") is None
    assert await admin.find_job(chat.ledger, "issue:1") == row["id"]
    task_id = await chat.ledger.fetchval("SELECT task_id FROM bridge_issues WHERE number = 1")
    assert await admin.find_job(chat.ledger, task_id) == row["id"]
    job = await admin.read_job(chat.ledger, row["id"])
    assert "It belongs to the task for issue 1." in explanations.explain_job(job)
