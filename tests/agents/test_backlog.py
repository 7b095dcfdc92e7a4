"""The issues of a real Gitea become one pull request each, whatever is killed.

The stub agent runs the line `sh …` of the command's instructions. Real agents get a script for
each issue. `CORRAL_SCREENSHOT=docs/images/issues.png` with `-k web_client` renews the README's
picture. Shrink the file with pngquant.
"""

import contextlib
import json
import os
import re
import shlex

import pytest

from corral.bridge import crashpoints
from corral.local.servers.wait import until_true
from tests.agents.test_caps import AGENTS, CUT_OFF_MAX, PRICE
from tests.agents.test_forge import gitea, read_post, shop
from tests.agents.test_isolation import lab, list_options
from tests.agents.test_overnight import (
    TUTORIAL,
    WAIT_S,
    Night,
    allow_steps,
    kill_everything,
    read_options,
)
from tests.agents.test_turns import call
from tests.contract.agents import lines
from tests.contract.bridge.conversation.test_web_client import converse
from tests.contract.conftest import reachable
from tests.contract.local.test_account import BOT, accept_chat, alice, bot, server
from tests.harness.agents.lab import write
from tests.harness.bridge.nio_person import ok, shown

__all__ = ["alice", "bot", "gitea", "lab", "reachable", "server", "shop"]
pytestmark = [pytest.mark.skipif(os.geteuid() != 0, reason="needs root"), pytest.mark.timeout(1200)]
WORK = "Work.\nsh ./step change-$(date +%N)"
BY_COMMAND, BY_LABEL = range(1, 11), range(11, 21)
STOPPED, ASKING, CAPPED = 1, 2, BY_LABEL[-1]
KILLED = (BY_COMMAND[-1], *BY_LABEL[:2])  # as many as run at once, so none is in a tool call
CAP = 4
PICTURED = {  # each issue's title, the scripted model's step, and its reply
    "The cart loses its coupon": ("edit cart coupon 14", "The cart now keeps its coupon."),
    "Prices lack VAT": ("edit prices tax 31", "Prices now include VAT."),
    "Search is case-sensitive": ("edit search case 2", "Search now ignores case."),
    "Show the cart's total": ("edit cart total 9", "The cart shows its total."),
    "Free shipping": ("result asks 'From which order value?'", "I need the threshold."),
}


async def ask(night, command, answer):
    since = len(night.list_posts())
    await night.person.say(night.room, command)
    return await read_post(night, answer, since)


def find_row(overview, number):
    (row,) = (line for line in overview.splitlines() if line.startswith(f"- {number} `"))
    return row


async def test_each_issue_gets_one_pull_request(lab, shop, alice):
    for title in ("Cart", "Prices", "Tax", "Done"):
        shop.forge.add_issue(title, "The shop needs it.", "owner")
    shop.call("PATCH", "/issues/4", {"state": "closed"})
    link = shop.call("GET", "/issues/2")["html_url"]
    rounds = (
        (crashpoints.ISSUE_COMMAND_WRITTEN, f"#1, {link} 4 99", "Summary for `shop`: 2 issues"),
        (crashpoints.ISSUE_COMMAND_COMMITTED, "1 3", "Summary for `shop`: 1 issue"),
    )
    shop.shorten_waits()  # a summary waits for its pull requests to be read
    with contextlib.ExitStack() as stack:
        up = stack.enter_context(shop.shell.up(*shop.prepare_stub()))
        night = Night(alice, await accept_chat(alice), shop.base)
        for point, issues, summary in rounds:
            trap = lab.home / point
            trap.touch()
            await alice.say(night.room, f"!issue {issues}: {WORK}")
            await until_true(lambda trap=trap: not trap.exists(), WAIT_S, point)
            kill_everything(up.pid)
            up = stack.enter_context(shop.shell.up(f"--dir={shop.base}"))
            await read_post(night, summary)

        posts = night.list_posts()
        first, second = (post for post in posts if "Taken" in post)
        assert "- #1 `Cart` (with your instructions)\n- #2 `Prices`" in first
        assert "- #4: it is closed.\n- #99: there is no such issue." in first
        assert "- #3 `Tax`" in second
        assert "- #1: its [pull request " in second
        pulls = shop.list_pulls()
        assert len({pull["head"]["label"] for pull in pulls}) == len(pulls) == 3

        overview = await ask(night, "!issues", "3 issues")
        followed = await ask(night, "!pulls", "Open pull requests")
        for number in (1, 2, 3):
            (result,) = (post for post in posts if post.startswith(f"Issue {number}:"))
            (pull,) = (pull for pull in pulls if pull["html_url"] in result)
            assert f"[pull request {pull['number']}]" in find_row(overview, number)
            assert pull["html_url"] in followed

        assert "issue 2" in shop.shell.run("messages", f"--dir={shop.base}").stdout
        trace = shop.shell.run("trace", f"--dir={shop.base}", "issue:2").stdout
        assert "task for issue 2" in trace


def compose_question(agent):
    if agent == "codex":
        question = {"title": "Which rate?", "options": ["full", "reduced"]}
        return call("request_user_input_async", questions=[question]) + " NEXT PAUSE{{I wait.}}"
    options = [{"label": label, "description": label} for label in ("full", "reduced")]
    question = {"question": "Which rate?", "header": "Tax", "options": options}
    return call("AskUserQuestion", questions=[question | {"multiSelect": False}]) + " NEXT"


def compose_task(agent, number):
    read = f"RUN{{{{./step read {number}}}}} ESCALATE NEXT "
    middle = dict.fromkeys(KILLED, f"HOLD{{{{killed-{number}}}}}")
    middle[ASKING] = compose_question(agent)
    middle[STOPPED] = "HOLD{{stopped}}"
    middle[CAPPED] = read * 20
    close = f"RUN{{{{./step close {number}}}}} ESCALATE THEN{{{{Done.}}}}"
    return f"{read}{middle.get(number, '')} {close} REVIEW{{{{allow}}}} RESUME"


async def find_message(night, number, text):
    """Wait for a task's message, and return its id."""

    def find():
        for one in night.person.messages(night.room, BOT):
            if (body := shown(one)["body"]).startswith(f"Issue {number}:") and text in body:
                return one["event_id"]
        return None

    return await night.person.until(find, f"{text} from issue {number}", 2 * WAIT_S)


async def hand_over(lab, shop, night):
    """Hand all issues over, stop one task, and wait until the others wait for the model."""
    model, person = lab.root / "model", night.person
    await ask(night, f"!issue {' '.join(map(str, BY_COMMAND))}", "Taken")
    for number in BY_LABEL:
        shop.forge.set_label(number, "corral", "colleague")
    await person.until((model / "stopped.held").exists, "the first task", WAIT_S)
    await person.say(night.room, "!stop", reply_to=await find_message(night, STOPPED, "Working"))
    question = await find_message(night, ASKING, "Which rate?")
    assert "waits for your answer" in find_row(await ask(night, "!issues", "Needs you"), ASKING)
    await person.say(night.room, "2", reply_to=question)
    await find_message(night, ASKING, "Done.")
    for number in KILLED:
        await person.until((model / f"killed-{number}.held").exists, f"task {number}", 3 * WAIT_S)

    def count_paused():
        return len(list(shop.base.glob("agents/**/*.settled.txt")))

    await person.until(lambda: count_paused() >= len(KILLED), "their pauses", WAIT_S)


async def read_costs(night):
    costs = {}
    for number in (*BY_COMMAND, *BY_LABEL):
        details = await ask(night, f"!issues {number}", f"Issue {number} in")
        costs[number] = float(re.search(r"follow-up turns: \$(\d+\.\d+)", details)[1])
    return costs


def check_results(shop, night, overview):
    posts, pulls = night.list_posts(), shop.list_pulls()
    done = [number for number in (*BY_COMMAND, *BY_LABEL) if number not in (STOPPED, CAPPED)]
    assert sorted(pull["title"] for pull in pulls) == sorted(f"Fix {number}" for number in done)
    assert len(shop.list_branches()) == len(done) + 1
    for pull in pulls:
        number = pull["title"].split()[-1]
        (file,) = shop.call("GET", f"/pulls/{pull['number']}/files")
        assert file["filename"] == f"issue-{number}"
        assert f"Closes #{number}" in pull["body"]
        (result,) = (one for one in posts if one.startswith(f"Issue {number}:") and "Done." in one)
        shop.check_line(result, pull)
        assert f"request {pull['number']}]({pull['html_url']})" in find_row(overview, number)
    assert "stopped" in find_row(overview, STOPPED)
    heading, row = overview.split("\n\n")[1].splitlines()
    assert heading == "**Needs you**"
    assert row.startswith(f"- {CAPPED} `Part {CAPPED}`: it reached its cost cap")
    assert sum("Summary for" in post for post in posts) == 1


@pytest.mark.timeout(2400)
@pytest.mark.parametrize("agent", ["claude", "codex"])
async def test_twenty_issues_are_handed_over_in_the_evening(lab, shop, alice, agent):
    variable, usage = AGENTS[agent]
    write(lab.root / "model/usage", json.dumps(usage))
    write(lab.root / "model/task", "REVIEW{{allow}}")
    shop.forge.set_role("colleague", "write")
    for number in (*BY_COMMAND, *BY_LABEL):
        shop.forge.add_issue(f"Part {number}", "The shop needs it.", "colleague")
        write(lab.root / f"model/issue-{number}", compose_task(agent, number))
    shop.configure(f'preset = "{agent}"')
    options = [*read_options(agent), *list_options(lab, variable), *shop.options]
    options += ["--issue-label=corral", f"--task-cost-max={CAP}"]
    options.append("--bridge-setting=loop_turns_max=0")  # `read_costs` asks as fast as a bot
    with shop.shell.up(*options, "--bridge-setting=unprompted_budget.cost=100") as up:
        allow_steps(shop.shell, shop.base)
        night = Night(alice, await accept_chat(alice), shop.base)
        assert alice.client.rooms[night.room].encrypted
        await hand_over(lab, shop, night)
        kill_everything(up.pid)
    for number in KILLED:
        write(lab.root / f"model/issue-{number}", compose_task(agent, number).replace("HOLD", ""))

    with shop.shell.up(f"--dir={shop.base}"):
        for number in range(KILLED[0], CAPPED):  # no wait has to outlast the whole queue
            await find_message(night, number, "Done.")
        await find_message(night, CAPPED, "cap")
        await read_post(night, "Summary for `shop`: 20 issues")
        overview = await ask(night, "!issues all", "20 issues")
        check_results(shop, night, overview)
        costs = await read_costs(night)
        assert CAP <= costs[CAPPED] <= CAP + 2 * PRICE
        paid = len(lines(lab.root / "model/paid")) * PRICE
        assert sum(costs.values()) == pytest.approx(paid, abs=(len(KILLED) + 1) * CUT_OFF_MAX)

        await alice.say(night.room, "Why?", reply_to=await find_message(night, ASKING, "Done."))
        await read_post(night, f"Issue {ASKING}:", len(night.list_posts()))
        later = await read_costs(night)
        assert round(later.pop(ASKING) - costs.pop(ASKING), 2) >= PRICE
        assert later == costs


def read_rehearsal():
    """Return the tutorial's option that sets the check, and the words of its rehearsal."""
    page = TUTORIAL.read_text()
    option = re.search(r"--project-check \S+='.*'", page)[0]
    return shlex.split(option), re.search(r"(?m)^corral (sandbox .*)", page)[1].split()


def compose_pictured(number, step, reply):
    steps = [f"read {number}"] * number + [step]
    if step.startswith("edit"):
        steps.append(f"close {number}")
    runs = " NEXT ".join(f"RUN{{{{./step {one}}}}}" for one in steps)
    return f"{runs} THEN{{{{{reply}}}}} RESUME"


async def test_a_web_client_shows_the_tutorials_checked_pull_requests(lab, shop, alice, tmp_path):
    variable, usage = AGENTS["claude"]
    write(lab.root / "model/usage", json.dumps(usage))
    shop.forge.add_commit("main", {"Makefile": "test:\n\ttest -x step\n"})
    for number, (title, script) in enumerate(PICTURED.items(), start=1):
        shop.forge.add_issue(title, "The shop needs it.", "owner")
        write(lab.root / f"model/issue-{number}", compose_pictured(number, *script))
    shop.configure('preset = "claude"')
    shop.shorten_waits()
    check, (command, *rehearsal) = read_rehearsal()
    options = [*read_options("claude"), *check, *list_options(lab, variable), *shop.options]
    # A slow machine would post progress, and Hydrogen shows each edit as a message.
    with shop.shell.up(*options, "--bridge-setting=max_task_progress_posts=0"):
        assert "All passed" in shop.shell.run(command, f"--dir={shop.base}", *rehearsal).stdout
        allow_steps(shop.shell, shop.base)
        ok(await alice.client.set_displayname("you"))
        await accept_chat(alice)
        steps = [("!issue 1-5", "Summary for"), ("!issues", "5 issues")]
        page = await converse(alice.client.homeserver, alice, steps, tmp_path, pictured_from=1)
    print(page["text"])  # noqa: T201  shown if the test fails
    pulls = {pull["html_url"] for pull in shop.list_pulls()}
    assert len(pulls) == 4
    assert pulls <= set(page["links"])
    passed = re.search(r"> Pull request .*`: (.*) …", TUTORIAL.read_text())[1]
    assert page["text"].count(passed) == len(pulls)
    assert page["bold"][-3:] == ["Needs you", "Ready", "Later"]
    assert "They pass together" in page["text"].rpartition("5 issues")[2]
    costs = [float(cost) for cost in re.findall(r"Task cost: \$(\d+\.\d\d)", page["text"])]
    assert len(costs) == len(PICTURED)
    assert sum(costs) == pytest.approx(len(lines(lab.root / "model/paid")) * PRICE)
