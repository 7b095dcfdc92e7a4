"""Which commands `!help` lists."""

from corral.bridge.chat.help_text import format_help
from corral.bridge.ports import Card
from corral.core.chat.commands import AgentKind


def test_help_mentions_pull_requests_only_if_the_agent_follows_them():
    for follows in (True, False):
        card = Card(name="a", protocol="1.0", declared_kind=AgentKind.ACP, follows_pulls=follows)
        text = format_help("@scout", card, is_direct=True)
        assert "!diff" in text
        assert ("pull requests" in text) == follows
    assert "pull requests" not in format_help("@scout", None, is_direct=True)
