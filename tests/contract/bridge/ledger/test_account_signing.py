"""Consent to replace an account's keys, and refused logins, against a stub homeserver."""

import json
import os
from unittest.mock import Mock

import pytest
import pytest_asyncio
from aiohttp import ClientSession, web
from aiohttp.test_utils import TestServer
from mautrix.api import Method
from vodozemac import Account as Key

from corral.bridge.account import session
from corral.bridge.account.signing import APPROVAL_WAIT, SQL, explain_unsigned
from corral.bridge.encryption.account_device import AccountKeyClient
from corral.bridge.encryption.account_signer import AccountSigner
from corral.bridge.encryption.protocol import Identity
from corral.bridge.ledger.database import Ledger
from corral.bridge.settings import AgentSettings
from corral.local.accounts import cross_signing

BOT = "@bot:hs.test"
OTHER = "@other:hs.test"
LINK = "https://hs.test/account"
PASSWORD = "sesame"
QUICK = pytest.mark.suite("quick")


async def renew_keys(identity):
    identity.master, identity.self_signing = Key(), Key()


class Homeserver:
    """It replaces keys for the password, or answers with `challenge`."""

    def __init__(self, ledger):
        self.ledger = ledger
        self.identity = Identity(BOT, "DEVICE", Key(), Key(), Key())
        self.master = {"ed25519:app": "app"}
        self.used_keys = []
        self.challenge = None
        self.next_master = None  # an app uploads it during the challenge
        self.login = 200, {"user_id": BOT, "access_token": "token"}
        self.logins = 0

    async def respond(self, request):
        body = await request.json()
        if request.path.endswith("login"):
            self.logins += 1
            return web.json_response(self.login[1], status=self.login[0])
        if "master_key" in body:
            if self.challenge or "auth" not in body:
                self.master = self.next_master or self.master
                return web.json_response(self.challenge or {}, status=401)
            if body["master_key"]["keys"] in self.used_keys:  # as in Synapse
                return web.json_response({"errcode": "M_UNKNOWN"}, status=500)
            self.master = body["master_key"]["keys"]
            self.used_keys.append(self.master)
        return web.json_response({"master_keys": {BOT: {"keys": self.master}}})

    async def start_bridge(self, *, setting=False):
        account = self.account
        account.settings = account.settings.model_copy(update={"replace_cross_signing": setting})
        signer = AccountSigner("scout", account, AccountKeyClient(account), self.ledger, renew_keys)
        await signer.sign_device(self.identity)
        self.row = await self.ledger.fetchrow(SQL["read"], BOT)
        is_ours = self.master == self.identity.cross_signing_keys()["master_key"]["keys"]
        assert is_ours == (self.row["state"] == "signed")
        return self.row["state"]


@pytest_asyncio.fixture(loop_scope="session")
async def ledger(one_target):
    async with Ledger(one_target, 2) as ledger:
        yield ledger


@pytest.fixture
def password_file(tmp_path):
    (tmp_path / "password").write_text(PASSWORD)
    return tmp_path / "password"


@pytest_asyncio.fixture(loop_scope="session")
async def stub(ledger, password_file):
    stub = Homeserver(ledger)
    app = web.Application()
    app.router.add_post("/{path:.*}", stub.respond)
    async with TestServer(app) as server, ClientSession() as http:
        url = str(server.make_url("/"))
        agent = AgentSettings(url=url, account=BOT, account_password_file=password_file)
        await session.add_account(ledger, BOT, url)
        stub.account = session.Account(agent, url, ledger, http, may_log_in=True)
        yield stub


@QUICK
async def test_the_setting_replaces_keys_once(stub):
    assert await stub.start_bridge() == "kept"
    assert await stub.start_bridge(setting=True) == "signed"
    stub.master = {"ed25519:later": "later"}
    assert await stub.start_bridge(setting=True) == "kept"
    assert "once without agents.scout." in explain_unsigned("scout", stub.row).hint
    assert await stub.start_bridge() == "kept"
    assert await stub.start_bridge(setting=True) == "signed"


@QUICK
async def test_a_yes_covers_only_the_keys_that_it_was_about(stub, ledger):
    await stub.start_bridge()
    await ledger.execute(SQL["consent"], BOT, stub.row["foreign_key"], APPROVAL_WAIT)
    stub.master = {"ed25519:later": "later"}
    assert await stub.start_bridge() == "kept"
    assert stub.account.may_invite.is_set()
    await ledger.execute(SQL["consent"], BOT, "the earlier key", APPROVAL_WAIT)
    assert await stub.start_bridge() == "kept"
    stub.next_master = {"ed25519:latest": "latest"}
    assert await stub.start_bridge(setting=True) != "signed"


@pytest.fixture
def deployment(tmp_path, one_target, blockbuster):
    blockbuster.deactivate()  # these commands serve nobody else
    agents = {"scout": {"account": BOT}, "clerk": {"account": OTHER}}
    (tmp_path / "bridge.json").write_text(json.dumps({"encryption": True, "agents": agents}))
    (tmp_path / "database").write_text(one_target.dsn)
    return tmp_path


@QUICK
async def test_the_flag_covers_one_account_and_one_start(stub, deployment):
    for named, state in ((OTHER, "kept"), (BOT, "signed")):
        cross_signing.store_plan(deployment, replace=[named], ask=[])
        await cross_signing.apply_plan(deployment)
        assert await stub.start_bridge() == state
    stub.master = {"ed25519:later": "later"}
    await cross_signing.apply_plan(deployment)
    assert await stub.start_bridge() == "kept"


@QUICK
async def test_only_a_yes_in_a_terminal_replaces_keys(stub, deployment, monkeypatch):
    monkeypatch.setattr(cross_signing, "POLL_S", 0)
    monkeypatch.setattr(cross_signing, "APPROVAL_WAIT", APPROVAL_WAIT * 0)

    async def answer(typed, *, is_terminal=True, wait_s=60):
        cross_signing.store_plan(deployment, replace=[], ask=[BOT])
        await cross_signing.apply_plan(deployment)
        assert await stub.start_bridge() == "kept"
        assert not stub.account.may_invite.is_set()
        ours, theirs = os.openpty() if is_terminal else os.pipe()[::-1]
        with os.fdopen(ours, "wb", 0) as keys, os.fdopen(theirs) as stdin:
            keys.write(typed)
            monkeypatch.setattr(cross_signing, "sys", Mock(stdin=stdin))
            monkeypatch.setattr("corral.local.terminal.sys", cross_signing.sys)
            monkeypatch.setattr(cross_signing, "ANSWER_WAIT_S", wait_s)
            await cross_signing.settle_keys(deployment)
        return await stub.start_bridge()

    for typed in (b"\n", b"n\n", b"yes?\n"):
        assert await answer(typed) == "kept"
    assert await answer(b"", wait_s=0) == "kept"
    assert await answer(b"y\n", is_terminal=False) == "kept"
    assert await answer(b"Y\n") == "signed"


@pytest.mark.parametrize(
    "stage", [pytest.param("m.oauth", marks=QUICK), "org.matrix.cross_signing_reset"]
)
async def test_invitations_wait_for_an_approval_until_the_hold_ends(stub, ledger, stage):
    stub.challenge = {"params": {stage: {"url": LINK}}}
    assert await stub.start_bridge(setting=True) == "needs_approval"
    assert LINK in explain_unsigned("scout", stub.row).hint
    assert not stub.account.may_invite.is_set()
    await ledger.execute("UPDATE bridge_cross_signing SET held_until = now()")
    assert await stub.start_bridge(setting=True) == "needs_approval"
    assert stub.account.may_invite.is_set()
    stub.challenge = None
    assert await stub.start_bridge(setting=False) == "kept"


@QUICK
@pytest.mark.parametrize("url", ["javascript:x", f"{LINK}\x1b[2J", 7])
async def test_an_unusable_link_is_not_shown_and_the_flag_is_not_advised(stub, url):
    stub.challenge = {"params": {"m.oauth": {"url": url}}}
    assert await stub.start_bridge(setting=True) == "refused"
    assert "replace" not in explain_unsigned("scout", stub.row).hint


@pytest.mark.parametrize(
    ("status", "fields", "problem", "reason", "logins"),
    [
        (403, {"error": "Invalid username/password"}, "password_wrong", None, 1),
        (
            403,
            {"error": "Your password is too old"},
            "login_refused",
            "Your password is too old",
            3,
        ),
        pytest.param(403, {"error": f"No\n{PASSWORD}"}, "login_refused", "No\\n…", 3, marks=QUICK),
        (429, {"error": "Later"}, "login_limited", "Later", 3),
        (429, {"retry_after_ms": 45_000}, "login_limited", "", 2),
    ],
)
async def test_a_refused_login_keeps_its_reason_and_backs_off(
    stub, monkeypatch, status, fields, problem, reason, logins
):
    stub.login = status, {"errcode": "M_FORBIDDEN", **fields}
    clock = Mock()
    monkeypatch.setattr(session, "time", clock)
    for second in range(60):
        clock.monotonic.return_value = second
        with pytest.raises(session.AccountError):
            await stub.account.request(Method.POST, "keys/query", {})
    row = await stub.ledger.fetchrow(session.SQL["account"], BOT)
    assert (row["problem"], row["problem_reason"], stub.logins) == (problem, reason, logins)
