"""Who counts as a person on a bridged network, and when such a person may use an agent."""

import pytest

from corral.bridge.matrix import portals
from corral.bridge.settings import BridgeSettings
from corral.core.settings import load

REQUIRED = {"homeserver_url": "http://hs", "server_name": "hs", "database": "postgresql:///x"}
REQUIRED |= {"as_token": "a" * 16, "hs_token": "h" * 16}


@pytest.mark.parametrize(
    ("network", "bot", "remote", "john_is_remote"),
    [
        ("signal", "@signalbot:hs", "@signal_1:hs", False),
        ("slackgo", "@relay:hs", "@slack_t-u:hs", False),
        ("instagram", "@metabot:hs", "@meta_7:hs", False),
        ("irc", "@appservice:hs", "@_irc_nick:hs", False),
        ("signal", "@bot:hs", "@sig_1:hs", True),  # an unknown template
    ],
)
def test_a_portals_state_reveals_its_remote_people(network, bot, remote, john_is_remote):
    users = remote, "@john_doe:hs", "@alice:hs"
    members = [{"type": "m.room.member", "state_key": user} for user in users]
    info = {"protocol": {"id": network}, "bridgebot": bot}
    portal = portals.parse_state([*members, {"type": "m.bridge", "content": info}])
    assert [portal.is_remote(user) for user in users] == [True, john_is_remote, False]
    assert portals.parse_state([*members, {"type": "m.bridge", "content": {}}]) == portals.Portal()


@pytest.mark.parametrize(
    ("settings", "agent", "admitted"),
    [
        ({}, {}, False),
        ({"allowed_senders": ["@*:hs"]}, {}, False),
        ({"allowed_senders": ["@*:hs", "@signal_2:hs"]}, {}, False),
        ({"allowed_senders": ["@*:hs", "@signal_1:hs"]}, {}, True),
        ({}, {"allowed_senders": ["@signal_*:hs"]}, True),
        ({"allowed_senders": []}, {}, True),
        ({"allowed_senders": []}, {"allowed_senders": ["@*:hs"]}, False),
        ({"exclude_bridged_users": False}, {}, True),
    ],
)
def test_a_remote_person_must_be_listed(settings, agent, admitted):
    agents = {"scout": {"url": "http://agent", **agent}}
    loaded = load(BridgeSettings, **REQUIRED, **settings, agents=agents)
    policy = loaded.intake_policy()
    assert (policy.access_refusal("@signal_1:hs", "!room", "scout") is None) is admitted
