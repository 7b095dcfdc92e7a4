"""Only a ledger that the first release created keeps open access."""

import pytest

from corral.bridge.ledger import conversations, database

FIRST_RELEASE = 4  # migrations


@pytest.mark.suite("quick")
@pytest.mark.parametrize("upgraded", [False, True])
async def test_the_migration_tells_an_upgrade_from_a_new_ledger(one_target, monkeypatch, upgraded):
    async with database.connection(one_target) as made:
        await made.execute("CREATE SCHEMA scratch; SET search_path = scratch")
        if upgraded:
            with monkeypatch.context() as patch:
                patch.setattr(database, "KNOWN", database.KNOWN[:FIRST_RELEASE])
                await database.migrate(made)
        await database.migrate(made)
        found = await made.fetchval(conversations.SQL["open_by_default"])
        assert await made.fetchval(conversations.SQL["admits_bridged"]) is upgraded
        await made.execute("DROP SCHEMA scratch CASCADE")
    assert found is upgraded
