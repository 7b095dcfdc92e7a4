"""Alerts while an account starts."""

from aiohttp import web

from corral.bridge.account import ownership, session
from tests.contract.bridge.ledger import test_accounts
from tests.contract.bridge.ledger.chat import DIRECT, SCOUT
from tests.contract.bridge.ledger.kit import ALICE, BOB
from tests.contract.bridge.ledger.test_alerts import report

secret, start = test_accounts.secret, test_accounts.start

ALERTS = "!alerts:example.org"


async def test_the_problem_of_an_earlier_start_is_no_alert(chat, start, monkeypatch):
    monkeypatch.setattr(ownership, "SETTLE_S", 0.5)  # the first checks precede the first sync
    await session.add_account(chat.ledger, SCOUT, chat.url)
    await chat.ledger.execute(session.SQL["save_problem"], SCOUT, "password_wrong", None)
    await start(operator=ALICE)
    await report(chat, "disk")
    await chat.wait_for_post("Fault: disk", DIRECT)
    assert chat.find_posts("password is wrong", DIRECT) == []


async def test_an_alert_invites_nobody_while_invitations_wait(chat, start):
    chat.server.create_room(ALERTS, SCOUT)
    chat.server.responses["/createRoom"] = lambda: web.json_response({"room_id": ALERTS})
    await start(operator=BOB)
    may_invite = chat.bridge._sessions["scout"].may_invite
    may_invite.clear()
    await report(chat, "disk")
    await chat.wait_for_row("SELECT true FROM bridge_room_notices WHERE kind = 'alert'")
    for _ in range(3):  # each search for a room stores its result
        await chat.wait_for_row("DELETE FROM bridge_operator_rooms RETURNING true")
    assert chat.server.count_requests("/createRoom") == 0
    may_invite.set()
    await chat.wait_for_post("Fault: disk", ALERTS)
