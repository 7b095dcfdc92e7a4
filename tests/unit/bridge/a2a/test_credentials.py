"""An agent's card cannot have the client secret sent across the network in the clear."""

from unittest.mock import AsyncMock, Mock

import pytest

from corral.bridge.a2a.card import Security
from corral.bridge.a2a.credentials import Credentials
from corral.bridge.a2a.target import OAuthClient, Target


@pytest.mark.parametrize(
    ("agent_url", "token_url", "is_used"),
    [
        ("https://agent.test/", "/token", True),
        ("https://agent.test/", "https://login.test/token", True),
        ("https://agent.test/", "http://agent.test/token", False),
        ("https://agent.test/", "http://localhost:2/token", False),
        ("http://localhost:1/", "http://localhost:2/token", True),
        ("http://localhost:1/", "http://login.test/token", False),
    ],
)
async def test_which_token_endpoint_a_card_may_name(tmp_path, agent_url, token_url, is_used):
    (tmp_path / "secret").write_text("secret")
    target = Target("scout", agent_url, oauth=OAuthClient("bridge", tmp_path / "secret"))
    transport = AsyncMock()
    credentials = Credentials(target, transport, Mock(mono_s=lambda: 0.0))
    await credentials.build_headers(Security(token_url=token_url))
    assert transport.call.called is is_used
