"""The tests of encrypted conversations, repeated with four agents on ordinary accounts.

They expect every placeholder and edit, so this homeserver has no rate limits.
"""

import shutil

import pytest
import pytest_asyncio

from corral.local.servers import synapse
from corral.local.stack.bridge import BRIDGE, POSTGRES, SERVER_NAME, SYNAPSE, BridgeStack, ghost_of
from corral.local.stack.topology import passable_base
from tests.contract.bridge.encryption import test_conversations as encrypted
from tests.harness.bridge.homeserver import OPEN_REGISTRATION, ready_to_start

pytestmark = pytest.mark.asyncio(loop_scope="session")

# These send a transaction, expect an invitation to be declined, or remove an agent's ghost.
ONLY_APPSERVICE = ("a_kicked_ghost", "a_three_day", "an_agents_own_lists", "each_chat_of")
globals().update(
    (name, test)
    for name, test in vars(encrypted).items()
    if name.startswith("test_") and not name.removeprefix("test_").startswith(ONLY_APPSERVICE)
)

bridge, direct, group = encrypted.bridge, encrypted.direct, encrypted.group
alice, bob = encrypted.alice, encrypted.bob


@pytest.mark.suite("ci")
async def test_typed_mentions_follow_ups_and_replies(bridge, alice, bob, group):
    await encrypted.test_typed_mentions_follow_ups_and_replies(bridge, alice, bob, group)


class Accounts(BridgeStack):
    def _synapse_options(self):
        return synapse.Options(SERVER_NAME, self.facts["synapse_port"], overrides=OPEN_REGISTRATION)

    async def start(self, *names):
        if not names:
            await super().start(POSTGRES, SYNAPSE)
            (self.base / "password").write_text(self.facts["password"])
            for agent in self.settings.agents:
                await self.person(agent)
        await super().start(*names or [BRIDGE])


class AccountDeployment(encrypted.EncryptedDeployment):
    def build_stack(self, options):
        password = str(options.directory / "password")
        for name, agent in options.agents.items():
            agent |= {"account": ghost_of(name), "account_password_file": password}
            agent["account_rate_per_min"] = 0
        return Accounts(options)


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def deployment():
    ready_to_start()
    folder, settings = passable_base("talk-"), {"allowed_senders": [ghost_of("*")]}
    try:
        async with AccountDeployment(folder, encryption=True, **settings).running() as running:
            yield running
    finally:
        shutil.rmtree(folder, ignore_errors=True)
