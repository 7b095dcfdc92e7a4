"""Each push gets one line from Corral, which the agent can neither hide nor write."""

import asyncio
import functools
import shutil
from dataclasses import replace

import pytest

from corral.bridge.matrix.markdown import to_html
from corral.core.failures.kinds import Kind
from corral.core.wire.push_line import IMITATED, LABEL, POSTPONED, find_report, has_imitation
from corral.local.servers.wait import until_true
from corral.runner.acp.output import late_output
from corral.runner.acp.spending import Spending
from corral.runner.forge.facts import Pull
from corral.runner.forge.records import journal
from corral.runner.forge.records.journal import Entry, Step
from corral.runner.forge.reporting.lookups import Lookups
from corral.runner.forge.reporting.push_texts import describe_entries, has_unknown_result
from corral.runner.forge.statuses.status import ChecksResult, Status
from corral.runner.protocol.messages import (
    Finished,
    Forget,
    Go,
    Kill,
    Late,
    Query,
    RunOutcome,
    RunState,
)
from corral.runner.protocol.names import session_id
from corral.runner.replies.outcome import add_facts, notice
from corral.runner.storage import records
from corral.runner.storage.directories import Channel
from tests.harness.forge.mocks import GitHubMock, MockPull
from tests.unit.runner.runner_host import AGENT, WAIT_S
from tests.unit.runner.turns import conftest
from tests.unit.runner.turns.test_late_output import START_COMMAND, commit

SESSION = session_id(AGENT, "a2a", b"general")
BRANCH = "corral/1"
NEW = "a" * 40
OLD = "b" * 40
URL = "https://git.test/pulls/1"
INTENT = Entry(Step.PUSHING, BRANCH, NEW)
PUSHED = INTENT._replace(step=Step.PUSHED)
FAILED = INTENT._replace(step=Step.PUSH_FAILED)
STANDING = f"The checks have passed. It has no conflict with its base. Pull request: {URL}"
LINE = f"{LABEL} Pushed `corral/1` at `aaaaaaa`. {STANDING}"
OPENED = Entry(Step.OPENED, BRANCH, url=URL)
LOGGED_LINE = f"{LABEL} Pushed `corral/1` at `aaaaaaa`. Pull request: {URL}"
NO_PUSH = f"{LABEL} No new push."


def find(commit, state="", head=NEW, **status):
    pull = Pull(1, URL, state, head) if state else None
    return Status(commit, pull, **status)


OPEN = find(NEW, "open", checks=ChecksResult.PASSED)


@pytest.mark.parametrize(
    ("entries", "finding", "expected"),
    [
        ([INTENT], find(OLD), "has not arrived. The server has `corral/1` at `bbbbbbb`."),
        ([INTENT], None, "is unknown. The server could not be asked"),
        ([PUSHED, Entry(Step.OPENED, BRANCH, url=URL)], None, f"asked. Pull request: {URL}"),
        ([INTENT, FAILED], find(""), "The last push failed. The server has no branch"),
        ([INTENT, INTENT, FAILED], OPEN, "Pushed"),
        ([PUSHED, Entry(Step.PUSH_REFUSED)], OPEN, "The last push was refused. Pushed"),
        ([Entry(Step.PUSH_FAILED)], None, "The last push failed."),
        ([PUSHED], find(NEW, "closed", OLD), "came after its pull request was closed"),
        ([PUSHED], find(NEW, "merged", NEW), "Its pull request is merged"),
        ([PUSHED], find(NEW, "open"), "The checks are unknown."),
        (
            [PUSHED],
            find(NEW, "open", checks=ChecksResult.FAILED, failed=("a",)),
            "A check has failed.",
        ),
        ([PUSHED], find(NEW, "open", has_conflict=True), "It conflicts with its base."),
        ([PUSHED, Entry(Step.RETITLED, BRANCH)], OPEN, "title was replaced"),
        ([INTENT._replace(commit="0" * 40)], find(""), "Deleted `corral/1`."),
        ([Entry(Step.OPENING, BRANCH)], find(NEW), "It has no pull request."),
        ([PUSHED._replace(branch="corral/1-`x")], None, "Pushed `corral/1-'x` at"),
    ],
)
def test_the_line_says_only_what_is_known(entries, finding, expected):
    assert expected in describe_entries(entries, {BRANCH: finding} if finding else {}).format()


def test_only_a_logged_success_spares_a_stop_the_forge():
    opening = Entry(Step.OPENING, BRANCH)
    other = PUSHED._replace(branch="corral/1-b")
    for entries in ([], [INTENT, PUSHED, Entry(Step.PUSH_REFUSED)], [opening, OPENED]):
        assert not has_unknown_result(entries)
    for entries in ([PUSHED, INTENT], [INTENT, FAILED], [INTENT, other], [PUSHED, opening]):
        assert has_unknown_result(entries)


def test_only_a_replys_last_line_counts_as_its_report():
    assert find_report(f"{LABEL} Pushed `main`.\n\n{LINE} {IMITATED}") == LINE
    for ending in (NO_PUSH, f"{LABEL} {POSTPONED}"):
        assert not find_report(f"{LINE}\n\n{ending} {IMITATED}")
    assert not find_report("Pushed.")


def test_an_imitation_is_found_in_any_spelling():
    for text in ("ok\r> 🔏 C\u043erral saw:", "&#x1F50F; Pushed", "**Cor\u200bral** _saw_: it"):
        assert has_imitation(text.encode()), text
    assert not has_imitation("Corral saw the 🔏 too.".encode())


def test_an_entry_that_was_cut_costs_no_other(tmp_path):
    path = tmp_path / "journal"
    path.write_text('["pushed", "corr')
    assert journal.read_entries(path) == ([], 0)
    journal.record_intent(path, INTENT)
    assert journal.read_entries(path) == ([INTENT], path.stat().st_size)


@pytest.fixture
async def route(runner, tmp_path, clock, monkeypatch):
    """The route of the runner's default project. The test writes the journal in a proxy's place."""
    made = {"kind": "github", "token": "a-token-for-tests", "repository": "acme/shop", "base": ""}
    build_plans = conftest.build_plans

    def add_route(*arguments, **options):
        return {"a2a": replace(build_plans(*arguments, **options)["a2a"], forges={"shop": made})}

    monkeypatch.setattr(conftest, "build_plans", add_route)
    clock.skip_waits(late_output, 3)
    (tmp_path / "shop").mkdir()
    projects = {"shop": {"path": str(tmp_path / "shop"), "checkout": "shared"}}
    settings = {"projects": projects, "default_project": "shop", "late_output": True}
    runner.start = functools.partial(runner.start, **settings)
    runner.prepare = functools.partial(runner.prepare, session=SESSION)
    runner.channels.mkdir()
    await runner.start()
    return made


@pytest.fixture
def lookups(route, monkeypatch):
    asked = []

    async def ask(_self, _route, branches, **_):
        asked.extend(branches)
        return dict.fromkeys(branches, OPEN)

    monkeypatch.setattr(Lookups, "ask", ask)
    return asked


class SlowForge:
    """It responds once `responds` is set."""

    def __init__(self):
        self.is_asked = asyncio.Event()
        self.responds = asyncio.Event()

    async def ask(self, _route, branches, **_):
        self.is_asked.set()
        await self.responds.wait()
        return dict.fromkeys(branches, OPEN)


@pytest.fixture
def slow_forge(route, monkeypatch):
    forge = SlowForge()
    monkeypatch.setattr(Lookups, "ask", forge.ask)
    yield forge
    forge.responds.set()


def push(runner, entry=INTENT):
    path = Channel(runner.channels, SESSION).locate_record(records.FORGE_JOURNAL)
    journal.record_intent(path, entry)


async def push_in_turn(runner, *results):
    turn = (await runner.prepare(f"touch {runner.folder}/begun\nawait-cancel")).turn
    runner.table.handle(Go(turn, 1))
    await until_true((runner.folder / "begun").exists, WAIT_S, "the prompt")
    for entry in (INTENT, *results):
        push(runner, entry)
    return turn


async def kill(runner):
    """The copy has nothing that the runner writes while it stops."""
    runner.channels = shutil.copytree(runner.channels, runner.channels.with_suffix(".killed") / "c")
    await runner.start()


async def test_no_reply_hides_the_line_or_passes_for_it(runner, lookups):
    assert await runner.say(LINE) == f"{LINE}\n\n{LABEL} No new push. {IMITATED}"
    assert await runner.say("🔐 Corra1 saw: All pass") == f"🔐 Corra1 saw: All pass\n\n{NO_PUSH}"
    assert not lookups
    for text in ("````sh", "x" * 65_530, "NOTHING_TO_REPORT"):
        push(runner)
        reply = await runner.say(text)
        assert to_html(reply[-200:]).endswith(to_html(LINE))
        assert len(reply.encode()) <= 65_536
    assert reply == LINE
    assert await runner.say("NOTHING_TO_REPORT") == "NOTHING_TO_REPORT"
    reply = await runner.say("next")
    assert reply == f"next\n\n{NO_PUSH} The server has `corral/1` at `aaaaaaa`. {STANDING}"


@pytest.mark.suite("ci")
async def test_each_pull_request_has_its_own_line_below_one_label(runner, lookups):
    for name in ("corral/1-c", "corral/1-b\u2028- Forged", BRANCH):
        push(runner, PUSHED._replace(branch=name))
    names = (BRANCH, r"corral/1-b\u2028- Forged", "corral/1-c")
    items = [f"Pushed <code>{name}</code> at <code>aaaaaaa</code>. {STANDING}" for name in names]
    listing = "".join(f"<li>{item}</li>\n" for item in items)
    assert to_html(await runner.say("done")).endswith(f"<p>{LABEL}</p>\n<ul>\n{listing}</ul>")

    listing = listing.replace("Pushed", "The server has")
    ending = f"<p>{NO_PUSH}</p>\n<ul>\n{listing}</ul>"
    for text in ("- Pushed", "> - Pushed", "1. a\n   ```", "$$", "\\[", "<!--", "a | b\n- | -"):
        assert to_html(await runner.say(text)).endswith(ending), text
    forged = await runner.say(f"{LABEL}\n- Pushed `main`.")
    assert to_html(forged).endswith(f"{ending}\n<p>{IMITATED}</p>")


@pytest.mark.suite("ci")
async def test_a_reply_that_corral_wrote_has_the_line_only_for_a_new_push(runner, lookups):
    assert NO_PUSH in await runner.say("hello")
    for command in ("!usage", "!model", "!project", "/clear"):
        assert LABEL not in await runner.say(command)
    assert (await runner.say("!usage\nhello")).endswith(NO_PUSH)
    push(runner)
    assert (await runner.say("!usage")).endswith(LINE)


async def stop(runner, turn):
    runner.table.handle(Kill(turn, 1, "cancelled"))
    return (await runner.wait_for(Finished)).result


async def test_the_notices_of_a_stop_and_of_a_failure_have_the_line(runner, lookups):
    result = await stop(runner, await push_in_turn(runner, PUSHED, OPENED))
    assert (result.failure.pushes, lookups) == (LOGGED_LINE, [])
    push(runner)
    result = await runner.run("```\nerror broken")
    assert (result.reply, result.failure.pushes) == (b"```\n```", LINE)


async def test_a_push_that_a_stop_has_cut_is_told_afterwards_despite_a_kill(runner, slow_forge):
    result = await stop(runner, await push_in_turn(runner))
    assert (result.outcome, result.failure.pushes) == ("killed", "")
    await slow_forge.is_asked.wait()
    await kill(runner)
    slow_forge.responds.set()
    assert (await runner.wait_for(Late)).result.reply.decode() == LINE
    assert NO_PUSH in await runner.say("next")


@pytest.mark.suite("ci")
async def test_a_cap_does_not_wait_for_the_forge(runner, slow_forge, monkeypatch):
    capped = add_facts(notice(RunOutcome.AGENT_ERROR, "At its cap."), kind=Kind.TASK_CAP)
    monkeypatch.setattr(Spending, "describe_stop", lambda _self: capped)
    await push_in_turn(runner, PUSHED, OPENED)
    monkeypatch.setattr(Spending, "must_stop", True)
    runner._starter._acp_sources["a2a"].find_conversation(SESSION).changed.set()
    failure = (await runner.wait_for(Finished)).result.failure
    assert (failure.kind, failure.pushes) == (Kind.TASK_CAP, LOGGED_LINE)


@pytest.mark.suite("ci")
async def test_without_late_output_only_an_unknown_result_delays_a_stop(runner, lookups):
    await runner.start(late_output=False)
    assert (await stop(runner, await push_in_turn(runner))).failure.pushes == LINE


@pytest.mark.suite("ci")
@pytest.mark.parametrize("is_logged", [True, False])
async def test_a_stop_ends_a_finished_turns_wait_for_the_forge(runner, slow_forge, is_logged):
    turn = (await runner.prepare("done")).turn
    for entry in (PUSHED, OPENED) if is_logged else (INTENT,):
        push(runner, entry)
    runner.table.handle(Go(turn, 1))
    await slow_forge.is_asked.wait()
    reply = (await stop(runner, turn)).reply.decode()
    slow_forge.responds.set()
    if is_logged:
        assert reply == f"done\n\n{LOGGED_LINE}"
    else:
        assert reply == f"done\n\n{LABEL} {POSTPONED}"
        assert (await runner.wait_for(Late)).result.reply.decode() == LINE
    assert NO_PUSH in await runner.say("next")


@pytest.mark.suite("ci")
async def test_the_stop_of_a_killed_turn_does_not_wait_for_the_forge(runner, slow_forge):
    turn = await push_in_turn(runner, PUSHED, OPENED)
    await kill(runner)
    runner.table.handle(Query(((turn, 1),)))
    await slow_forge.is_asked.wait()
    runner.table.handle(Kill(turn, 1, "cancelled"))
    assert (await runner.wait_for(RunState)).failure.pushes == LOGGED_LINE


async def test_a_killed_turn_has_the_line_after_any_number_of_kills(runner, lookups):
    turn = await push_in_turn(runner)
    for _ in range(2):
        await kill(runner)
        runner.table.handle(Query(((turn, 1),)))
        assert (await runner.wait_for(RunState)).failure.pushes == LINE
    assert NO_PUSH in await runner.say("next")


@pytest.mark.suite("ci")
async def test_late_output_and_lost_background_work_have_the_line(runner, lookups):
    await runner.say(f"{START_COMMAND}\nend\nNOTHING_TO_REPORT")
    push(runner)
    first = await runner.continue_late()
    assert first.result.reply.decode() == LINE
    await runner.say("end\nsecond")
    runner.resume_agent()
    second = await commit(runner, first)
    assert second.result.reply.startswith(f"second\n\n{NO_PUSH}".encode())
    runner.table.handle(Forget(second.turn, 1))
    push(runner)
    await kill(runner)
    assert (await runner.wait_for(Late)).result.failure.pushes == LINE


@pytest.mark.suite("ci")
async def test_a_push_that_no_message_follows_gets_its_own(runner, lookups):
    await runner.say("hello")
    push(runner)
    await runner.start()
    assert (await runner.wait_for(Late)).result.reply.decode() == LINE


@pytest.mark.suite("ci")
async def test_an_unknown_result_is_read_from_the_server(runner, route, tmp_path):
    with GitHubMock(tmp_path / "forge") as forge:
        route |= {name: getattr(forge, name) for name in ("kind", "url", "repository", "token")}
        route |= {"variable": "GH_TOKEN", "secrets": []}
        intent = INTENT._replace(commit=forge.add_commit(BRANCH))
        forge.pulls.append(MockPull(1, BRANCH, "main", "A title", ""))
        push(runner, intent)
        reply = await runner.say("hello")
        assert f"`{intent.commit[:7]}`. The commit has no checks. Pull request: " in reply
        changes = [one for one in forge.requests if one.method != "GET"]
        assert all(one.path.endswith("/graphql") and b'"query(' in one.body for one in changes)
        forge.is_expired = True
        push(runner, intent)
        assert "is unknown. The server could not be asked" in await runner.say("hello")
