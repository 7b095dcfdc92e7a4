"""The pure stages of intake: whom a message addresses, whether it may, and what it asks."""

from dataclasses import replace

import pytest

from corral.bridge.chat import approvals
from corral.bridge.incoming import REFUSED
from corral.bridge.intake.parsing.events import parse_message
from corral.bridge.intake.stages.access import find_refusal
from corral.bridge.intake.stages.facts import Facts
from corral.bridge.intake.stages.intents import Answer, Command, Request, Stop, interpret_message
from corral.bridge.intake.stages.recipients import Recipient, Via, find_recipients
from corral.bridge.ledger.transactions.conversations import Link
from corral.bridge.limits import AllowList, BridgedUsers, Policy, Rate, RoomRules
from corral.bridge.matrix.directory import Room
from corral.bridge.matrix.portals import Portal
from corral.core.chat import commands
from tests.unit.bridge.sample_events import (
    ALICE,
    GHOSTS,
    ROOM,
    SCOUT,
    SERVER,
    event,
    in_thread,
    reply,
    text,
)

BOB = f"@bob:{SERVER}"
RULES = RoomRules(message_age_max_s=60, attachment_max_bytes=1, merge_messages=True)
GROUP, DIRECT = Room(("scout", "clerk"), 4), Room(("scout",), 2, direct_since_ms=0)
BRIDGED = replace(GROUP, portal=Portal(bridged=True))
FILE = {"msgtype": "m.file"}

# Scout's reply to Bob, and Alice's request in each of its states.
POST = Link("$post", ROOM, "scout", BOB, own=True)
RUNNING = Link("$request", ROOM, "scout", ALICE, request="$request")
WAITING = replace(RUNNING, waiting_s=1.0)
ASKING = replace(RUNNING, asking=True)
CHOOSING = replace(ASKING, choices=approvals.digest_choices("1. Stop\n2. Cancel\n3. Staging"))
CLERKS = Link("$other", ROOM, "clerk", ALICE, request="$other", asking=True, job_id="other")
THREAD = in_thread("$request")


def said(body, content=(), room=GROUP, **known):
    """Return the facts about a message of Alice."""
    written = event(text(body, **dict(content)))
    return Facts(written, parse_message(written, 0), body, room=room, **known)


def bobs(link):
    return replace(link, asker=BOB)


@pytest.mark.parametrize(
    ("facts", "ghost", "via"),
    [
        (said("hi", mentioned="scout"), "scout", Via.MENTION),
        (said("hi", reply("$post"), links=[POST], mentioned="clerk"), "clerk", Via.MENTION),
        (said("hi", room=DIRECT, mentioned="clerk"), "clerk", Via.MENTION),
        (said("who is @clerk.2?", room=DIRECT, mentioned="clerk"), "scout", Via.DIRECT_CHAT),
        (said("hi", reply("$post"), links=[POST]), "scout", Via.REPLY),
        (said("hi", reply("$unrecorded"), replied_author=SCOUT), "scout", Via.REPLY),
        (said("hi", THREAD, links=[RUNNING]), "scout", Via.THREAD),
        (said("hi", THREAD, root_author=SCOUT), "scout", Via.THREAD),
        (said("to Bob", THREAD | {"mention": [BOB]}, links=[ASKING]), "scout", Via.THREAD),
        (said("hi", room=DIRECT), "scout", Via.DIRECT_CHAT),
        (said("yes", room=BRIDGED, links=[ASKING]), "scout", Via.QUESTION),
        (
            said(f"{CLERKS.answer_code} yes", room=BRIDGED, links=[ASKING, CLERKS]),
            "clerk",
            Via.QUESTION,
        ),
        (said("!status", usable=["clerk"]), "clerk", Via.COMMAND),
        (said("!status", usable=[]), "scout", Via.COMMAND),
        (said("!mode plan", usable=["clerk"]), "clerk", Via.COMMAND),
        (said("!stop", links=[RUNNING]), "scout", Via.COMMAND),
        (said("a.txt", FILE, links=[WAITING]), "scout", Via.FILE),
    ],
)
def test_which_agent_a_message_is_for(facts, ghost, via):
    assert find_recipients(facts, GHOSTS, RULES) == [Recipient(ghost, via)]


@pytest.mark.parametrize(
    "facts",
    [
        said("hi", links=[POST, WAITING]),
        said("@bob look at this", reply("$post"), links=[POST]),
        said("hi", reply("$request"), links=[POST, RUNNING]),
        said("hi", THREAD, links=[bobs(RUNNING)]),
        said("hi", in_thread("$elsewhere"), links=[RUNNING]),
        said("hi Bob", THREAD | {"mention": [BOB]}, links=[RUNNING]),
        said("yes", THREAD, links=[ASKING], replied_author=BOB),
        said("before Bob left", room=replace(DIRECT, direct_since_ms=2)),
        said("from a bot", room=replace(DIRECT, portal=Portal(service_members={ALICE}))),
        said("yes", links=[ASKING]),
        said("yes", room=BRIDGED, links=[RUNNING, bobs(ASKING)]),
        said("!mode plan", usable=["scout", "clerk"]),
        said("/clear", usable=["scout"]),
        said("stop", links=[RUNNING]),
        said("cancel it", links=[RUNNING]),
        said("stop", reply("$bobs"), links=[RUNNING]),
        said("a.txt", FILE, links=[RUNNING, bobs(WAITING)]),
        said("a.txt", FILE, links=[replace(WAITING, waiting_s=300.0)]),
        said("a.txt", FILE, links=[replace(WAITING, event_id="$thread")]),
        said("a.txt", FILE | {"mention": [BOB]}, links=[WAITING]),
    ],
    ids=lambda facts: facts.text,
)
def test_peoples_own_conversation_reaches_no_agent(facts):
    assert find_recipients(facts, GHOSTS, RULES) == []


def test_a_file_follows_a_request_only_where_messages_are_merged():
    facts = said("a.txt", FILE, links=[WAITING])
    assert find_recipients(facts, GHOSTS, replace(RULES, merge_messages=False)) == []


def test_only_new_goes_to_all_of_a_rooms_agents():
    def find(command):
        return find_recipients(said(command, usable=GROUP.ghosts), GHOSTS, RULES)

    assert find("!new") == [Recipient("scout", Via.COMMAND), Recipient("clerk", Via.COMMAND)]
    assert find("!schedule in 2h x") == [Recipient("scout", Via.COMMAND, ambiguous=True)]


ONLY_ALICE, ONLY_BOB, ELSEWHERE = AllowList((ALICE,)), AllowList((BOB,)), AllowList(("!other",))


@pytest.mark.parametrize(
    ("lists", "refusal"),
    [
        ({}, None),
        ({"senders": ONLY_ALICE, "agent_senders": {"clerk": ONLY_BOB}}, None),
        ({"senders": ONLY_BOB}, "sender_not_allowed"),
        ({"senders": AllowList((ALICE[:-1],))}, "sender_not_allowed"),
        ({"senders": AllowList((f"@al.ce:{SERVER}",))}, "sender_not_allowed"),
        ({"agent_senders": {"scout": ONLY_BOB}}, "sender_not_allowed"),
        ({"removed_users": {ALICE}}, "sender_not_allowed"),
        (
            {"bridged": BridgedUsers(SERVER, ONLY_ALICE, {"clerk": ONLY_ALICE})},
            "sender_not_allowed",
        ),
        ({"bridged": BridgedUsers(SERVER, ONLY_ALICE, {"scout": ONLY_ALICE})}, None),
        ({"rooms": ELSEWHERE}, "room_not_allowed"),
        ({"agent_rooms": {"scout": ELSEWHERE}}, "room_not_allowed"),
        ({"removed_agents": {"scout"}}, "agent_unknown"),
    ],
)
def test_who_may_use_an_agent(lists, refusal):
    policy = Policy(Rate(0, 1), Rate(0, 1), **lists)
    assert find_refusal(said("hi"), "scout", policy, RULES) == refusal


@pytest.mark.parametrize(
    ("age_s", "age_max_s", "device", "refusal"),
    [
        (60, 60, None, None),
        (61, 60, None, "message_too_old"),
        (61, 60, "may_have_run", "may_have_run"),
        (61, 0, None, None),
        (0, 60, "device_unverified", "device_unverified"),
    ],
)
def test_an_old_message_and_a_refused_device_reach_no_agent(age_s, age_max_s, device, refusal):
    facts, rules = said("hi", age_s=age_s), replace(RULES, message_age_max_s=age_max_s)
    facts.event[REFUSED] = device
    assert find_refusal(facts, "scout", Policy(Rate(0, 1), Rate(0, 1)), rules) == refusal


@pytest.mark.parametrize(
    ("facts", "intent"),
    [
        (said("hi"), Request("hi")),
        (said("yes"), Answer("yes")),
        (said("staging", links=[CHOOSING]), Answer("staging")),
        (said("staging", links=[bobs(CHOOSING)]), Request("staging")),
        (said("staging", links=[replace(CHOOSING, ghost="clerk")]), Request("staging")),
        (said("stop", links=[CHOOSING]), Answer("stop")),
        (said("!cancel", links=[CHOOSING]), Stop(CHOOSING)),
        (said("stop", links=[ASKING]), Stop(ASKING)),
        (said("cancel", links=[ASKING]), Answer("cancel")),
        (said("cancel", links=[RUNNING]), Stop(RUNNING)),
        (said("stop", FILE, links=[RUNNING]), Answer("stop")),
        (said("stop", links=[CLERKS, RUNNING]), Stop(RUNNING)),
        (said("stop", reply("$other"), links=[RUNNING, CLERKS]), Stop(CLERKS)),
        (said("stop the server", links=[RUNNING]), Request("stop the server")),
        (
            said("Stop, use ls", links=[RUNNING]),
            Request("Stop, use ls", may_answer=False, interrupts="$request"),
        ),
        (said("Stop, use ls", links=[CLERKS, bobs(RUNNING)]), Request("Stop, use ls")),
        (said("!cancel", links=[bobs(RUNNING)]), Command("!cancel", commands.CANCEL)),
        (said("!new"), Command("!new", commands.NEW)),
        (
            said("!new staging", links=[CHOOSING]),
            Request("staging", may_answer=False, starts_conversation=True),
        ),
        (said("!mode plan"), Request("!mode plan", may_answer=False)),
        (said("what does !new do?"), Request("what does !new do?")),
    ],
)
def test_what_a_mention_asks(facts, intent):
    assert interpret_message(facts, Recipient("scout", Via.MENTION)) == intent


@pytest.mark.parametrize(
    ("body", "via", "intent"),
    [
        ("yes", Via.FILE, Request("yes", may_answer=False)),
        ("Stop, Bob", Via.QUESTION, Request("Stop, Bob")),
    ],
)
def test_what_a_message_asks_that_names_no_agent(body, via, intent):
    assert interpret_message(said(body, links=[CHOOSING]), Recipient("scout", via)) == intent


def test_in_a_bridged_room_a_stop_word_after_somebody_elses_message_cancels_nothing():
    facts = said("stop it", room=BRIDGED, links=[ASKING], is_contested=True)
    assert interpret_message(facts, Recipient("scout", Via.QUESTION)) == Answer("stop it")
