"""The default access policy, and how explicit settings change it."""

import pytest

from corral.bridge.incoming import Ignored, Mention, Refusal
from corral.bridge.limits import REFUSAL_RATE
from corral.bridge.settings import BridgeSettings

LOCAL, REMOTE = "@a:home.test", "@b:home.test.far.test"
BOTH = [LOCAL, REMOTE]


def policy(agent=(), created=(), **settings):
    secrets = dict.fromkeys(("as_token", "hs_token", "database"), "x")
    agents = {"scout": {"url": "http://127.0.0.1/", **dict(agent)}}
    return BridgeSettings(
        homeserver_url="http://127.0.0.1",
        server_name="home.test",
        agents=agents,
        **secrets,
        **settings,
    ).intake_policy(created_users=created)


@pytest.mark.parametrize(
    ("settings", "askers", "inviters"),
    [
        ({}, [LOCAL], [LOCAL]),
        ({"allowed_senders": [], "allowed_inviters": []}, BOTH, BOTH),
        ({"allowed_senders": [REMOTE]}, [REMOTE], BOTH),
        (
            {"agent": {"allowed_senders": [REMOTE], "allowed_inviters": [REMOTE]}},
            [REMOTE],
            [REMOTE],
        ),
        ({"allowed_senders": [LOCAL], "agent": {"allowed_senders": ["*"]}}, [LOCAL], [LOCAL]),
        ({"agent": {"allowed_rooms": ["!other"]}}, [], []),
    ],
)
def test_allow_lists_decide_who_may_ask_and_invite(settings, askers, inviters):
    made = policy(**settings)
    read = [user for user in BOTH if not made.unwelcome(user, "!r")]
    assert [user for user in read if not made.access_refusal(user, "!r", "scout")] == askers
    assert [user for user in BOTH if made.may_invite(user, "!r", "scout")] == inviters


def messages(sender, count):
    return [Mention(f"${number}", "!r", sender, "scout", "x", number) for number in range(count)]


def test_an_unauthorised_sender_cannot_flood_a_room_with_notices():
    verdicts = policy().judge(messages(REMOTE, REFUSAL_RATE.burst + 1), 0)
    assert [type(verdict) for verdict in verdicts] == [Refusal] * REFUSAL_RATE.burst + [Ignored]


def test_answers_to_questions_do_not_use_up_the_rate_limit():
    made = policy()
    for answer in messages(LOCAL, 50):
        assert made.judge([answer], 0) == (answer,)
        made.refund(answer, 0)


def test_a_created_user_who_is_no_longer_declared_can_neither_ask_nor_invite():
    made = policy(created=[LOCAL, "@gone:home.test"], declared_users=["a"])
    assert made.access_refusal(LOCAL, "!r", "scout") is None
    assert made.access_refusal("@gone:home.test", "!r", "scout") == "sender_not_allowed"
    assert not made.may_invite("@gone:home.test", "!r", "scout")
