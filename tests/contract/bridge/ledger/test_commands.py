"""Text after a command is a request, for every rule, and a typo calls no model."""

import random

import pytest

from corral.bridge.ledger.operators import offers
from corral.bridge.ledger.queue import steering
from corral.bridge.ports import Card, Unreachable
from corral.core.chat.commands import CANCEL, COMMANDS, AgentKind, Follows, Handler
from tests.contract.bridge.ledger.chat import DIRECT, edit
from tests.contract.bridge.ledger.kit import ALICE
from tests.contract.bridge.ledger.test_timed_retries import DUE
from tests.unit.bridge.sample_events import reply

pytestmark = pytest.mark.suite("ci")
WORK = "task inf work"
POSTED = "SELECT count(*) = count(done_at) FROM bridge_room_notices WHERE kind <> 'waiting'"
FOR_AGENT = [command for command in COMMANDS if command.handler is not Handler.BRIDGE]


def make_card(kind=AgentKind.ACP, **fields):
    return Card("agent", "1.0", steering=True, declared_kind=kind, **fields)


def draw_command(rng):
    """Return a message that asks an agent for no work."""
    command = rng.choice(FOR_AGENT)
    has_argument = command.follows is not Follows.REQUEST and rng.random() < 0.5
    return rng.choice(command.spellings) + (" x" if has_argument else "")


def draw_prefix(rng):
    """Return a command that a request may follow."""
    command = rng.choice([one for one in FOR_AGENT if one.takes_request])
    ends = {Follows.WORD_AND_REQUEST: " shop ", Follows.LINE_AND_REQUEST: " x\n"}
    return rng.choice(command.spellings) + ends.get(command.follows, " ")


async def start_work(chat, card=None):
    chat.agent.card_answer = card or make_card()
    await chat.start(room_rate_per_min=0)
    request = await write(chat, WORK)
    await chat.wait_for_row("SELECT task_id FROM bridge_delegations")
    return request


async def write(chat, text, **content):
    return await chat.write(text, room=DIRECT, **content)


async def ask(chat, text, **content):
    return await chat.ask(text, room=DIRECT, **content)


@pytest.mark.suite("quick")
async def test_a_retry_repeats_a_prefixed_request_and_clears_only_once(chat):
    chat.agent.card_answer = make_card()
    await chat.start()
    await ask(chat, "lost release")
    assert await ask(chat, "!project shop reply docs") == "answered"
    assert await ask(chat, "!retry") == "nothing_to_retry"
    await ask(chat, "/clear !project shop fail docs")
    await ask(chat, "!retry")
    await ask(chat, "!retry")
    assert chat.prompts[3:] == ["!project shop fail docs"] * 2
    chat.agent.card_answer = make_card(AgentKind.OTHER)
    await ask(chat, "/reset lost staging")
    await ask(chat, "!retry")
    assert chat.prompts[5:] == ["/reset lost staging"] * 2


@pytest.mark.parametrize("command", ["!retry", "!retry in 2h"])
@pytest.mark.parametrize(
    ("kind", "repeated"), [(AgentKind.ACP, "lost x"), (AgentKind.OTHER, "/reset lost x")]
)
async def test_a_retry_suits_an_agent_that_was_offline_for_it(chat, command, kind, repeated):
    chat.agent.card_answer = make_card(kind)
    await chat.start()
    await ask(chat, "/reset lost x")
    chat.agent.card_answer = Unreachable("a2a_connect")
    await write(chat, command)
    await chat.ledger.execute(DUE)
    await chat.wait_for_row("SELECT retry_of FROM bridge_delegations WHERE retry_of IS NOT NULL")
    chat.agent.card_answer = make_card(kind)
    await chat.wait_for(lambda: chat.prompts[1:], "the retry")
    assert chat.prompts == ["/reset lost x", repeated]


@pytest.mark.suite("quick")
async def test_a_bridge_command_after_another_command_runs_nothing_and_gets_a_hint(chat):
    chat.agent.card_answer = make_card()
    await chat.start(room_rate_per_min=0)
    await ask(chat, "fail x")
    texts = ["!new !retry", "!model x\n!retry", "/clear ! retry.", "!diff\n!retry in 2h"]
    for text in texts:
        assert await ask(chat, text) is None
    assert await chat.ask("!new !retry") is None  # in a group, without a mention
    await chat.wait_for_post("`!retry` cannot follow")
    await chat.wait_for_row(POSTED)
    assert len(chat.find_posts("`!retry` cannot follow", DIRECT)) == len(texts)
    assert not chat.find_posts("new conversation", DIRECT)
    await ask(chat, "!retry")
    assert chat.prompts == ["fail x"] * 2


async def test_no_bridge_command_is_lost_after_any_prefix(chat, seed):
    rng = random.Random(seed)
    chat.agent.card_answer = make_card()
    await chat.start(room_rate_per_min=0)
    for command in COMMANDS:
        if command.handler is not Handler.BRIDGE:
            continue
        prefixes = [draw_prefix(rng), f"!new {draw_prefix(rng)}"]
        if command is not CANCEL:
            prefixes += ["!new ", "!now\n"]
        for prefix in prefixes:
            message = await write(chat, prefix + rng.choice(command.spellings))
            hint = await chat.wait_for_post(f"'{message}'", DIRECT)
            assert "cannot follow another command" in hint["content"]["body"]
    assert chat.prompts == []


@pytest.mark.parametrize("text", ["!new !stop", "!new stop"])
async def test_a_stop_after_new_does_both(chat, text):
    request = await start_work(chat)
    await write(chat, text)
    assert await chat.outcome(request) == "task_canceled"
    await chat.wait_for_post("new conversation", DIRECT)
    await ask(chat, "reply next")
    assert chat.agent.sends[-1].context_id is None
    await write(chat, "!new !stop")
    await chat.wait_for_post("no open request", DIRECT)
    await chat.wait_for_row(POSTED)
    assert len(chat.find_posts("new conversation", DIRECT)) == 2


@pytest.mark.suite("quick")
async def test_a_stop_withdraws_a_prefixed_request_even_if_an_older_bridge_queued_it(chat):
    request = await start_work(chat)
    old = await write(chat, "/clear reply push")
    as_in_0_6 = "SET kind = NULL, commands = '{}', is_command = true WHERE event_id = $1"
    await chat.ledger.execute(f"UPDATE bridge_delegations {as_in_0_6}", old)
    new = await write(chat, "!project shop reply push")
    await write(chat, "stop")
    assert [await chat.outcome(one) for one in (old, new)] == ["canceled"] * 2
    await chat.outcome(request)
    await chat.wait_for_row(POSTED)
    [notice] = chat.find_posts("withdrew", DIRECT)
    assert await ask(chat, "!retry", **reply(notice["event_id"])) == "answered"
    assert chat.prompts == [WORK, "/clear reply push"]  # it has not cleared yet


async def test_work_that_an_older_bridge_took_for_a_command_ends_a_retry(chat):
    await chat.start()
    await ask(chat, "lost release")
    await ask(chat, "/clear reply docs")
    await chat.ledger.execute("UPDATE bridge_delegations SET kind = NULL, is_command = seq > 1")
    assert await ask(chat, "!retry") == "nothing_to_retry"


@pytest.mark.parametrize("number", range(3))
async def test_a_stop_withdraws_every_request_and_no_command(chat, seed, number):
    rng = random.Random(f"{seed} {number}")
    request = await start_work(chat)
    first = await write(chat, "/compact")  # instant commands wait behind it
    commands = {first: "/compact"}
    requests = []
    for step in range(8):
        if rng.random() < 0.4 and (text := draw_command(rng)).split()[0] != "!takeback":
            commands[await write(chat, text)] = text
        else:
            requests.append(await write(chat, f"{rng.choice(['', draw_prefix(rng)])}reply {step}"))
    await write(chat, "stop")
    for event_id in (request, *commands):
        await chat.outcome(event_id)
    assert {await chat.outcome(one) for one in requests} <= {"canceled"}
    assert sorted(chat.prompts[1:]) == sorted(commands.values())


@pytest.mark.parametrize("number", range(3))
async def test_a_bare_now_means_the_latest_request(chat, seed, number):
    rng = random.Random(f"{seed} {number}")
    await start_work(chat)
    await write(chat, "/compact")
    for step in range(6):
        await write(chat, f"task 0 earlier {step}")
        prefix = rng.choice(["", "!!! ", "/etc/hosts ", draw_prefix(rng), draw_prefix(rng)])
        latest = await write(chat, f"{prefix}task 0 {step}")
        if (command := draw_command(rng)).split()[0] != "!takeback":
            await write(chat, command)
        await write(chat, "!now")
        marked = "SELECT steering FROM bridge_delegations WHERE event_id = $1"
        settled = await chat.wait_for_row(
            f"{marked} AND steering NOT IN ('wanted', 'sent')", latest
        )
        is_plain = prefix in ("", "!!! ", "/etc/hosts ")
        assert settled == ("accepted" if is_plain else "declined")
        assert (f"{prefix}task 0 {step}" in chat.prompts) == is_plain
    assert not [prompt for prompt in chat.prompts if "earlier" in prompt]


@pytest.mark.suite("quick")
async def test_an_outdated_gateway_finishes_its_task_and_gets_the_next_after_its_upgrade(chat):
    running = await start_work(chat)
    chat.agent.card_answer = make_card(is_outdated_gateway=True)
    request = await write(chat, "!mode plan\nreply refactor")
    chat.agent.finish()
    assert await chat.outcome(running) == "answered"
    assert await chat.outcome(request) == "run_failed"
    notice = await chat.wait_for_post("needs Corral 0.11 or newer", DIRECT)
    assert "!retry" in notice["content"]["body"]
    assert chat.prompts == [WORK]
    chat.agent.card_answer = make_card()
    assert await ask(chat, "!retry") == "answered"
    assert chat.prompts == [WORK, "!mode plan\nreply refactor"]


async def test_a_prefixed_request_during_an_approval_follows_only_approved_work(chat):
    await chat.start()
    await write(chat, "ask x")
    await chat.wait_for_question()
    aside = await write(chat, "!project shop reply ship it")
    await write(chat, "no")
    assert await chat.outcome(aside) == "not_approved"


async def test_a_prefixed_request_keeps_its_quote_and_is_not_merged(chat):
    await chat.start(merge_messages=True)
    await write(chat, WORK)
    await chat.wait_for_row("SELECT task_id FROM bridge_delegations")
    quoted = await write(chat, "reply first")
    last = await write(chat, "!project shop reply second", **reply(quoted))
    chat.agent.finish()
    await chat.outcome(last)
    assert chat.prompts[1] == "reply first"
    assert chat.prompts[2].startswith("!project shop reply second\n\n")
    assert "reply first" in chat.prompts[2]


async def test_typos_call_no_model(chat):
    chat.agent.card_answer = make_card()
    await chat.start()
    await ask(chat, "fail x")
    typo = await write(chat, "!dif")
    for text in ("!retry?", "Help", "\uff01status\u3002"):
        assert await ask(chat, text) is None
    for words in ("mean `!diff`?", "mean `!retry`?", "word help, put it in quotes", "No open"):
        await chat.wait_for_post(words, DIRECT)
    await write(chat, "*", **edit(typo, "!diff"))
    await chat.outcome(typo)
    for text in ("! mode plan.", '"!dif"'):
        await ask(chat, text)
    assert chat.prompts == ["fail x", "!diff", "!mode plan", '"!dif"']


@pytest.mark.parametrize("card", [Card("agent", "1.0"), make_card(AgentKind.OTHER)])
async def test_another_agent_gets_as_text_what_only_a_runner_handles(chat, card):
    chat.agent.card_answer = card
    await chat.start()
    texts = ["!diff a b", "!handoff bob", "!takeback", "!mode x\ny", "!dif", "help", "! status"]
    texts += ["!model x\n!retry", "/reset !status"]
    for text in texts:
        await ask(chat, text)
    assert chat.prompts == texts


@pytest.mark.parametrize(
    ("card", "shown", "hidden"),
    [
        (make_card(missing_commands=("project",)), ["!diff", "!now", "**yes**"], ["!project"]),
        (make_card(AgentKind.CHAT), ["!usage"], ["!diff", "!now", "**yes**"]),
        (Card("agent", "1.0"), ["!schedule"], ["!usage", "!diff"]),
    ],
)
async def test_help_shows_only_what_the_agent_can_do(chat, card, shown, hidden):
    chat.agent.card_answer = card
    await chat.start()
    await write(chat, "!help")
    body = (await chat.wait_for_post("Just write", DIRECT))["content"]["body"]
    assert [word for word in (*shown, *hidden) if word in body] == shown
    assert body.index("!stop") < body.index("!new") < body.index("!retry") < body.index("!status")


async def test_a_message_that_may_mean_stop_gets_one_hint(chat):
    await start_work(chat)
    await write(chat, "stop the dev server")
    other = await write(chat, "reply other")
    offer = await chat.wait_for_post(steering.OFFER, DIRECT)
    assert offer["content"]["m.relates_to"]["m.in_reply_to"]["event_id"] == other
    assert len(chat.find_posts("To stop it", DIRECT)) == 1


async def test_accept_is_a_command_only_in_reply_to_an_offer(chat):
    chat.agent.card_answer = make_card()
    await chat.start(room_rate_per_min=0)
    await ask(chat, "accept")
    assert await offers.post_offer("scout", ALICE, "Your terminal offers", chat.ledger) == DIRECT
    offer = await chat.wait_for_post("Your terminal offers", DIRECT)
    for text in ("Accept.", "yes", "decline"):
        await ask(chat, text)
    await ask(chat, "no", **reply(offer["event_id"]))
    assert chat.prompts == ["accept", "!handoff accept", "yes", "decline", "!handoff no"]
    kinds = await chat.ledger.fetch("SELECT kind FROM bridge_delegations ORDER BY seq")
    assert [row["kind"] == "command" for row in kinds] == [False, True, False, False, True]
