"""`!retry` and a stop apply to the work that the person means."""

import random
import re
from dataclasses import replace

import pytest

from corral.bridge import ports
from corral.core.chat.commands import CLEAR
from tests.contract.bridge.ledger.chat import edit
from tests.contract.bridge.ledger.kit import ALICE, BOB
from tests.contract.bridge.ledger.test_commands import draw_command, draw_prefix, make_card
from tests.contract.bridge.ledger.test_timed_retries import ACTIVE, DUE, pass_days, run_due
from tests.unit.bridge.sample_events import reply

POSTED = "SELECT count(*) = count(done_at) FROM bridge_room_notices WHERE kind <> 'waiting'"
NOTICE = "SELECT primary_event_id FROM bridge_delegations WHERE event_id = $1"


@pytest.fixture(autouse=True)
def usage_limit(chat, monkeypatch):
    """A message that begins with "fail limit" fails before doing any work."""
    send = chat.agent.send

    async def reach_limit(submission):
        response = await send(submission)
        if "fail limit" in submission.text.split("\n\n")[0]:
            return ports.Task(replace(response.view, notice="agent_error", text="Limit reached."))
        return response

    monkeypatch.setattr(chat.agent, "send", reach_limit)


async def fail(chat, text, sender=ALICE):
    """Return the request's notice."""
    request = await chat.write(f"@scout {text}", sender)
    await chat.outcome(request)
    return await chat.ledger.fetchval(NOTICE, request)


async def list_named(chat, words):
    await chat.wait_for_row(POSTED)
    bodies = "\n".join(post["content"].get("body", "") for post in chat.find_posts(words))
    return re.findall("^- `@scout (.*)`$", bodies, re.MULTILINE)


async def start_task(chat, text="task inf x"):
    await chat.start()
    request = await chat.write(f"@scout {text}")
    await chat.wait_for_row("SELECT task_id FROM bridge_delegations")
    return request


@pytest.mark.suite("quick")
async def test_a_retry_repeats_the_latest_request_with_its_follow_ups(chat):
    await chat.start()
    release = await fail(chat, "lost release")
    for text in ("fail limit docs", "/compact", "fail limit index", "!usage"):
        last = await fail(chat, text)
    assert await chat.ask("!retry", **reply(last)) == "nothing_to_retry"
    await chat.ask("!retry")
    assert await list_named(chat, "retry repeats:") == ["fail limit docs", "fail limit index"]
    await chat.ask("!retry", **reply(release))
    assert chat.prompts[5:] == ["fail limit docs\n\nfail limit index", "lost release"]
    assert "docs" not in str(await chat.ledger.fetch("SELECT * FROM bridge_room_notices"))


@pytest.mark.suite("ci")
async def test_a_diff_does_not_hide_a_failure(chat):
    chat.agent.card_answer = ports.Card("agent", "1.0", chat=True, steering=True)
    await chat.start()
    await fail(chat, "fail limit docs")
    await chat.ask("@scout !diff")
    assert "!diff" in chat.prompts
    await chat.ask("!retry")
    assert await list_named(chat, "retry repeats:") == ["fail limit docs"]


@pytest.mark.suite("quick")
async def test_a_retry_does_not_reach_back_past_a_later_success(chat):
    await chat.start()
    await fail(chat, "lost release")
    assert await chat.ask("@scout reply docs") == "answered"
    assert await chat.ask("!retry") == "nothing_to_retry"
    assert chat.prompts == ["lost release", "reply docs"]


@pytest.mark.suite("ci")
async def test_of_two_candidates_neither_runs(chat):
    await start_task(chat)
    second = await chat.write("@scout fail y")
    chat.agent.tasks.clear()
    await chat.outcome(second)
    for command in ("!retry", "!retry in 2h"):
        assert await chat.ask(command) is None
    assert await list_named(chat, "Which request") == ["task inf x", "fail y"] * 2
    assert await chat.ledger.fetchval(ACTIVE) == 0


@pytest.mark.suite("ci")
async def test_an_aside_does_not_take_the_place_of_a_failure(chat):
    await start_task(chat, "ask x")
    await chat.wait_for_question()
    aside = await chat.write("@scout reply ship it")
    chat.agent.tasks.clear()
    assert await chat.outcome(aside) == "not_approved"
    await chat.write("!retry")
    assert await list_named(chat, "retry repeats:") == ["ask x"]
    assert await chat.ask("!retry") == "nothing_to_retry"


@pytest.mark.suite("ci")
async def test_a_timed_retry_keeps_what_it_named_and_checks_each_message(chat):
    await chat.start()
    await fail(chat, "fail limit a")
    deleted = chat.add_message("@scout fail limit b")
    await chat.deliver(deleted)
    await fail(chat, "fail limit c")
    command = await chat.write("!retry in 5 days")
    await fail(chat, "lost other")
    await chat.write("*", **edit(command, "!retry in 6 days"))
    await pass_days(chat)
    deleted["content"] = {}
    await run_due(chat, command)
    assert chat.prompts[4:] == ["fail limit a\n\nfail limit c"]
    assert await list_named(chat, "repeats only") == ["fail limit a", "fail limit c"]


@pytest.mark.suite("ci")
@pytest.mark.parametrize("number", range(3))
async def test_no_order_of_messages_makes_a_retry_run_what_it_did_not_name(chat, seed, number):
    rng = random.Random(f"{seed} {number}")
    await chat.start(room_rate_per_min=0)
    notices = {}  # the sender and first message of each
    latest = {}  # each sender's latest request
    timed = {}
    for step in range(40):
        sender = rng.choice([ALICE, ALICE, ALICE, BOB])
        action = rng.choice(["request", "request", "command", "!retry", "!retry", "!retry in 2h"])
        if action == "request" or not notices:
            latest[sender] = f"{rng.choice(['reply', 'lost', 'fail', *['fail limit'] * 3])} {step}"
            notices[await fail(chat, latest[sender], sender)] = sender, latest[sender]
        elif action == "command":
            await chat.ask(f"@scout {rng.choice([draw_command(rng), '!status'])}", sender)
        else:
            target = rng.choice([None, rng.choice(list(notices))])
            before = len(chat.prompts)
            command = await chat.write(action, sender, **(reply(target) if target else {}))
            await chat.outcome(command)
            named = await list_named(chat, f"'{command}'")
            runs_now = named and action == "!retry"
            assert chat.prompts[before:] == (["\n\n".join(named)] if runs_now else [])
            assert len(set(named)) == len(named)
            assert all(text.startswith("fail limit") for text in named[1:])
            if target:
                assert not named or notices[target] == (sender, named[0])
            elif latest.get(sender, "reply").startswith("reply"):
                assert not named
            else:
                assert named[-1] == latest[sender]
            if runs_now:
                latest[sender] = named[-1]
                notices[await chat.ledger.fetchval(NOTICE, command)] = sender, named[0]
            timed[command] = named
    await check_timed_retries(chat, timed)


@pytest.mark.suite("ci")
@pytest.mark.parametrize("number", range(3))
async def test_a_bare_retry_repeats_only_the_latest_request_whatever_its_prefix(chat, seed, number):
    chat.agent.card_answer = make_card()
    rng = random.Random(f"{seed} {number}")
    await chat.start(room_rate_per_min=0)
    for step in range(10):
        await fail(chat, "lost release")
        prefix = rng.choice(["", draw_prefix(rng), draw_prefix(rng)])
        request = f"{rng.choice(['reply', 'lost', 'fail', 'fail limit'])} {step}"
        await fail(chat, prefix + request)
        await chat.ask(f"@scout {draw_command(rng)}")
        before = len(chat.prompts)
        await chat.ask("!retry")
        kept = "" if prefix.strip() in CLEAR.spellings else prefix
        assert chat.prompts[before:] == ([] if "reply" in request else [kept + request])


async def check_timed_retries(chat, named):
    """Each runs its request, and those of its named follow-ups that have had no retry since."""
    while command := await chat.ledger.fetchval(ACTIVE.replace("count(*)", "min(event_id)")):
        before = len(chat.prompts)
        await chat.ledger.execute(f"{DUE} AND event_id = $1", command)
        await chat.wait_for_row(NOTICE, command)
        [prompt] = chat.prompts[before:]
        corrected = (await list_named(chat, f"'{command}'"))[len(named[command]) :]
        assert prompt.split("\n\n") == (corrected or named[command])
        assert prompt.startswith(named[command][0])
        assert set(corrected) <= set(named[command])


@pytest.mark.parametrize(
    "how", [pytest.param("/stop", marks=pytest.mark.suite("quick")), "@scout stop don't push", "❌"]
)
async def test_a_stop_withdraws_only_that_persons_follow_ups(chat, how):
    request = await start_task(chat)
    await chat.write("@scout reply push")
    await chat.write("@scout stop the dev server")
    await chat.wait_for_post("To stop it, send `!stop`")
    await chat.write("@scout reply bob", BOB)
    last = await chat.write("@scout reply script", **{"corral.separate": True})
    assert not await chat.count_controls("cancel")
    await chat.outcome(await (chat.react(request, how) if how == "❌" else chat.write(how)))
    await chat.outcome(last)
    correction = ["stop don't push"] if "push" in how else []
    assert chat.prompts[1:] == ["reply bob", "reply script", *correction]
    assert await list_named(chat, "withdrew") == ["reply push", "stop the dev server"]
    assert len(chat.find_posts("Canceled")) == 1
    [notice] = chat.find_posts("withdrew")
    assert await chat.ask("!retry") == "nothing_to_retry"
    for outcome in ("answered", "nothing_to_retry"):
        assert await chat.ask("!retry", **reply(notice["event_id"])) == outcome
    assert chat.prompts[-1] == "reply push\n\nstop the dev server"


@pytest.mark.suite("ci")
async def test_a_stop_withdraws_a_message_that_waits_in_the_gateway(chat):
    await start_task(chat)
    await chat.ledger.execute("UPDATE bridge_delegations SET held = true")  # later jobs pass it
    queued = await chat.write("@scout queued 0 push")
    await chat.wait_for_row("SELECT max(wait_cause) FROM bridge_delegations")
    await chat.write("stop")  # in a group, it may be meant for a person
    await chat.wait_for_post("To stop it")
    await chat.write("!stop")
    assert await chat.outcome(queued) == "task_canceled"
    assert await list_named(chat, "withdrew") == ["queued 0 push"]
