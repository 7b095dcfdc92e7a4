"""The settings of ordinary accounts, their pacing, and finding their homeserver."""

from itertools import cycle
from unittest.mock import AsyncMock, MagicMock

import pytest
from aiohttp import ClientSession, web
from aiohttp.test_utils import TestServer
from yarl import URL

from corral.bridge.account import discovery
from corral.bridge.account.discovery import discover_homeserver
from corral.bridge.matrix.pacing import Pacing
from corral.bridge.settings import BridgeSettings
from corral.core.errors import ConfigError, UnavailableError
from corral.core.settings import load

ME, FRIEND, STRANGER, ROOM = "@me:hs.test", "@friend:other.test", "@stranger:hs.test", "!r"
PLAIN = {"url": "http://127.0.0.1:1/"}
BOT = PLAIN | {"account": "@bot:hs.test", "account_password_file": "/password"}


def load_settings(agents, **given):
    return load(BridgeSettings, database="postgresql:///bridge", agents=agents, **given)


@pytest.mark.parametrize(
    ("agents", "senders", "complaint"),
    [
        ({"a": BOT}, None, "name the people"),
        ({"a": BOT}, [], "name the people"),
        ({"a": BOT}, [ME, "*"], "name the people"),
        ({"a": BOT | {"allowed_senders": ["@*:*"]}}, None, "name the people"),
        ({"a": BOT}, [ME, "@bot:hs.test"], "create a second account"),
        ({"a": BOT, "b": BOT}, [ME], "an account of its own"),
        ({"a": BOT, "b": PLAIN}, [ME], "every agent an account"),
        ({"a": BOT, "b": BOT | {"account": "@bot:other.test"}}, [ME], "on one server"),
        ({"a": BOT | {"account": "bot"}}, [ME], "agents.a.account"),
        ({"a": BOT | {"account_token_file": "/token"}}, [ME], "either account_password_file or"),
        ({"a": PLAIN | {"account": "@bot:hs.test"}}, [ME], "either account_password_file or"),
        ({"a": PLAIN}, [ME], "as_token: Field required"),
    ],
)
def test_unusable_settings_are_refused(agents, senders, complaint):
    with pytest.raises(ConfigError, match=complaint):
        load_settings(agents, allowed_senders=senders)


@pytest.mark.parametrize("inviters", [None, []])
def test_only_named_people_are_read_and_may_invite(inviters):
    second = BOT | {"account": "@bot2:hs.test", "allowed_senders": [FRIEND, "@team-*:hs.test"]}
    agents = {"a": BOT | {"allowed_senders": [ME]}, "b": second}
    settings = load_settings(agents, allowed_inviters=inviters)
    policy = settings.intake_policy()
    assert policy.unwelcome(STRANGER, ROOM)
    assert not policy.may_invite(STRANGER, ROOM, "a")
    assert policy.may_invite(ME, ROOM, "a")
    assert [policy.access_refusal(ME, ROOM, agent) for agent in "ab"] == [
        None,
        "sender_not_allowed",
    ]
    assert [settings.list_people(agent) for agent in "ab"] == [[ME], [FRIEND]]


def test_half_of_the_burst_is_kept_until_the_homeserver_shows_more():
    now = [0.0]
    pacing, spare = Pacing(12, lambda: now[0]), []
    for _ in range(14):
        spare.append(pacing.has_spare)
        pacing.record_sent()
    assert spare == [True] * 5 + [False] * 8 + [True]
    pacing.record_limited(4.0)
    now[0] = 29
    assert not pacing.has_spare
    now[0] = 30
    assert pacing.has_spare


@pytest.mark.parametrize(
    ("base_url", "found"),
    [
        ("{origin}/matrix/", "{origin}/matrix"),
        (None, "{origin}"),
        ("{origin}/nothing", UnavailableError),
        ("ftp://files.invalid", UnavailableError),
    ],
)
async def test_the_homeserver_is_found_through_well_known(base_url, found):
    async def respond(request):
        if request.path.removeprefix("/matrix") == "/_matrix/client/versions":
            return web.json_response({"versions": ["v1.11"]})
        if request.path == "/.well-known/matrix/client" and base_url:
            return web.json_response({"m.homeserver": {"base_url": base_url.format(origin=origin)}})
        raise web.HTTPNotFound

    app = web.Application()
    app.router.add_get("/{path:.*}", respond)
    async with TestServer(app) as server:
        name = f"{server.host}:{server.port}"
        origin = f"http://{name}"
        if found is UnavailableError:
            with pytest.raises(UnavailableError):
                await discover_homeserver(name)
        else:
            assert await discover_homeserver(name) == found.format(origin=origin)


@pytest.mark.parametrize(
    ("server_name", "base_url", "is_accepted"),
    [
        ("hs.test", "https://matrix.hs.test", True),
        ("hs.test", "http://matrix.hs.test", False),
        ("hs.test", "http://hs.test", False),
        ("hs.test", "http://localhost:8008", False),
        ("localhost", "http://matrix.hs.test", False),
        ("localhost", "http://localhost:8008", True),
    ],
)
async def test_a_password_leaves_this_machine_only_over_https(
    monkeypatch, server_name, base_url, is_accepted
):
    document = {"m.homeserver": {"base_url": base_url}, "versions": ["v1.11"]}
    monkeypatch.setattr(discovery, "_fetch_json", AsyncMock(return_value=document))
    if is_accepted:
        assert await discover_homeserver(server_name) == base_url
    else:
        with pytest.raises(UnavailableError, match="without HTTPS"):
            await discover_homeserver(server_name)


async def test_discovery_neither_falls_back_to_http_nor_trusts_a_redirect_to_it(monkeypatch):
    get = MagicMock()
    redirected = get.return_value.__aenter__.return_value
    redirected.configure_mock(status=200, history=(), url=URL("http://hs.test/"))
    redirected.content.readany = AsyncMock(side_effect=cycle([b'{"versions": []}', b""]))
    monkeypatch.setattr(ClientSession, "get", get)
    with pytest.raises(UnavailableError):
        await discover_homeserver("hs.test:8448")
    assert [call.args[0].scheme for call in get.call_args_list] == ["https", "https"]
