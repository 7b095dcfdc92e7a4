"""A ledger of release 0.1 or 0.2 has today's access defaults, and its operator is told once."""

import pytest

from corral.bridge.alerts.operator_room import SQL
from corral.bridge.ledger import database
from tests.contract.bridge.ledger.chat import DIRECT, SCOUT
from tests.contract.bridge.ledger.kit import ALICE

FIRST_RELEASE = 4  # migrations
GROUP = "!group:example.org"
REMOTE, BRIDGED, LOCAL = "@far:other.org", "@signal_1:example.org", "@jo_ann:example.org"
EVERYBODY = {"allowed_senders": [], "allowed_inviters": []}
IS_TOLD = "SELECT true FROM bridge_access WHERE NOT (open_by_default OR admits_bridged)"
ALERTS = "SELECT count(*) FROM bridge_room_notices WHERE notice_id = 'alert-access-lost'"

pytestmark = pytest.mark.suite("quick")


@pytest.mark.parametrize("upgraded", [False, True])
async def test_the_migration_tells_an_upgrade_from_a_new_ledger(one_target, monkeypatch, upgraded):
    async with database.connection(one_target) as made:
        await made.execute("CREATE SCHEMA scratch; SET search_path = scratch")
        if upgraded:
            with monkeypatch.context() as patch:
                patch.setattr(database, "KNOWN", database.KNOWN[:FIRST_RELEASE])
                await database.migrate(made)
        await database.migrate(made)
        found = await made.fetchval(SQL["former_access"])
        await made.execute("DROP SCHEMA scratch CASCADE")
    assert bool(found) is upgraded


async def use_old_ledger(chat, users, *, is_open):
    chat.server.create_room(GROUP, *users, ALICE, SCOUT)
    await chat.start(**EVERYBODY)
    for user in users:
        assert await chat.ask("@scout reply hi", user, GROUP) == "answered"
    await chat.stop()
    await chat.ledger.execute(
        "UPDATE bridge_access SET open_by_default = $1, admits_bridged = true", is_open
    )


async def test_earlier_users_are_refused_and_the_operator_is_told_once(chat):
    await use_old_ledger(chat, [REMOTE, BRIDGED, LOCAL], is_open=True)
    await chat.start(operator=ALICE)
    alert = await chat.wait_for_post("can no longer use", DIRECT)
    text = alert["content"]["body"]
    assert [user for user in (REMOTE, BRIDGED, LOCAL) if user in text] == [REMOTE, BRIDGED]
    assert "allowed_senders" in text
    for user in (REMOTE, BRIDGED):
        assert await chat.ask("@scout reply hi", user, GROUP) == "sender_not_allowed"

    await chat.start(operator=ALICE)
    assert await chat.ask("@scout reply hi", LOCAL, GROUP) == "answered"
    assert len(chat.find_posts("can no longer", DIRECT)) == 1

    await chat.start(allowed_senders=["@*:example.org", REMOTE, BRIDGED])
    for user in (REMOTE, BRIDGED):
        assert await chat.ask("@scout reply hi", user, GROUP) == "answered"


async def test_somebody_who_can_only_no_longer_invite_is_named_with_that_setting(chat):
    await use_old_ledger(chat, [REMOTE], is_open=True)
    await chat.start(operator=ALICE, allowed_senders=[])
    alert = await chat.wait_for_post("can no longer invite", DIRECT)
    assert "allowed_inviters" in alert["content"]["body"]


@pytest.mark.suite("ci")
@pytest.mark.parametrize(
    ("user", "is_open", "settings"),
    [
        (LOCAL, True, {}),
        (REMOTE, False, {}),
        (REMOTE, True, {"allowed_senders": [ALICE]}),
        (BRIDGED, False, {"exclude_bridged_users": True}),
        (BRIDGED, False, {"exclude_bridged_users": False}),
    ],
)
async def test_nothing_is_said_unless_a_default_shuts_somebody_out(chat, user, is_open, settings):
    await use_old_ledger(chat, [user], is_open=is_open)
    await chat.start(operator=ALICE, **settings)
    await chat.wait_for_row(IS_TOLD)
    assert await chat.ledger.fetchval(ALERTS) == 0
