"""The appservice registration covers exactly the bridge's users and is valid for a homeserver."""

import json
import re
from dataclasses import replace

import pytest

from corral.bridge.appservice.registration import Registration, build_document, serialise
from corral.core.errors import ConfigError
from tests.unit.loaded import modules_after

GOOD = Registration(
    id="corral",
    url="http://127.0.0.1:29331",
    server_name="corral.test",
    sender_localpart="bridge",
    ghosts=("scout", "clerk.2"),
    as_token="a" * 32,
    hs_token="h" * 32,
)


def claimed(user: str) -> bool:
    users = build_document(GOOD)["namespaces"]["users"]
    return any(re.match(one["regex"], user) for one in users)


@pytest.mark.parametrize(
    "user", ["@scout:corral.test", "@clerk.2:corral.test", "@bridge:corral.test"]
)
def test_our_users_are_claimed(user: str) -> None:
    assert claimed(user)


@pytest.mark.parametrize(
    "user",
    ["@scouting:corral.test", "@clerkx2:corral.test", "@scout:corral.tests", "@scout:corralxtest"],
)
def test_other_users_are_not_claimed(user: str) -> None:
    assert not claimed(user)


def test_all_are_exclusive_and_unlimited_and_nothing_ephemeral_is_wanted() -> None:
    made = build_document(GOOD)
    assert all(one["exclusive"] for one in made["namespaces"]["users"])
    assert made["rate_limited"] is False
    assert made["receive_ephemeral"] is False


def test_the_text_is_the_document() -> None:
    assert json.loads(serialise(GOOD)) == build_document(GOOD)


@pytest.mark.parametrize(
    ("wrong", "said"),
    [
        ({"ghosts": ("Scout",)}, "'Scout' cannot be the local part"),
        ({"ghosts": ("a:b",)}, "'a:b' cannot be the local part"),
        ({"ghosts": ("scout", "scout")}, "scout is named twice"),
        ({"ghosts": ("bridge",)}, "bridge is named twice"),
        ({"as_token": "short"}, "as_token is shorter"),
        ({"hs_token": "a" * 32}, "are the same"),
    ],
)
def test_an_invalid_registration_is_rejected(wrong: dict[str, object], said: str) -> None:
    with pytest.raises(ConfigError, match=said):
        build_document(replace(GOOD, **wrong))  # type: ignore[arg-type]


def test_no_token_is_shown() -> None:
    assert "aaaa" not in repr(GOOD)
    assert "hhhh" not in repr(GOOD)


CLI = "from corral.bridge.main import cli\n"
ASKED = f"""{CLI}
import contextlib
with contextlib.suppress(SystemExit):
    cli(["registration"])
"""


@pytest.mark.suite("ci")
def test_the_program_alone_loads_nothing_slow() -> None:
    assert not modules_after(CLI) & {"pydantic", "structlog", "asyncio", "aiohttp", "asyncpg"}


@pytest.mark.suite("ci")
def test_the_registration_command_does_not_import_the_service() -> None:
    environ = {
        "BRIDGE_HOMESERVER_URL": "http://127.0.0.1:8008",
        "BRIDGE_SERVER_NAME": GOOD.server_name,
        "BRIDGE_AS_TOKEN": GOOD.as_token,
        "BRIDGE_HS_TOKEN": GOOD.hs_token,
        "BRIDGE_DATABASE": "postgresql:///none",
        "BRIDGE_AGENTS": '{"scout": {"url": "http://127.0.0.1:1/"}}',
    }
    loaded = modules_after(ASKED, environ)
    assert "corral.bridge.appservice.registration" in loaded
    assert not loaded & {"corral.bridge.service", "structlog", "aiohttp", "asyncpg", "mautrix.api"}
