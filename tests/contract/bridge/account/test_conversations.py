"""An agent on an ordinary account, within Synapse's default rate limits."""

import nio

from corral.local.stack.bridge import BRIDGE
from tests.contract.bridge.conversation.test_notifications import notified
from tests.harness.bridge.account_stack import ALICE, BOB, account_stack
from tests.harness.bridge.encrypted_stack import GHOST
from tests.harness.bridge.nio_person import ok


async def test_it_opens_an_encrypted_chat_and_restarts_without_a_login():
    async with account_stack(plain_direct_chats=False) as stack, stack.sender(ALICE) as alice:
        await stack.start(BRIDGE)
        room = await stack.accept_chat(alice)
        await alice.sees(room, GHOST, "Hi, I am echo")
        await alice.ask(room)
        assert await alice.exchange_file(room, b"abc") == b"cba"
        async with stack.down():
            await alice.say(room, "sent while it was down")
        await alice.sees(room, GHOST, "sent while it was down")
        assert await alice.ciphertexts(room)
        assert stack.agent.starts("sent while it was down") == 1
        for command in ("status", "doctor"):
            findings = (await stack.findings(command)).values()
            assert [one for one in findings if one["level"] != "ok"] == []
        assert stack.logins() == 1
        assert list(alice.client.invited_rooms) == []


async def test_old_history_and_strangers_cost_no_event():
    async with account_stack() as stack, stack.sender(ALICE) as alice, stack.sender(BOB) as bob:
        public = {"invite": [GHOST], "preset": nio.RoomPreset.public_chat}
        joined, invited = [ok(await alice.client.room_create(**public)).room_id for _ in range(2)]
        await stack.bot.join(joined)
        await alice.membership(joined, GHOST, "join")
        await alice.membership(invited, GHOST, "invite")
        for room in (joined, invited):
            await alice.say(room, "old history", mention=[GHOST])
        await stack.start(BRIDGE)
        unwanted = ok(await bob.client.room_create(invite=[GHOST])).room_id
        ok(await bob.client.join(joined))
        await bob.membership(joined, BOB, "join")
        await bob.say(joined, "from a stranger", mention=[GHOST])
        await bob.say(joined, "!help", mention=[GHOST])
        await alice.membership(invited, GHOST, "join")
        for room in (joined, invited):
            await alice.ask(room)
        await stack.idle()
        assert len(stack.agent.prompts) == 2
        assert len(alice.messages(joined, GHOST)) == 1
        async with bob.raw() as raw:
            assert (await raw.members(unwanted))[GHOST] == "invite"


async def test_an_alert_notifies_the_operator_in_their_chat():
    async with (
        account_stack(operator=ALICE, alert_after_s=1) as stack,
        stack.sender(ALICE) as alice,
    ):
        await stack.start(BRIDGE)
        room = await stack.accept_chat(alice)
        await stack.run("bridge", "report", "backup", "--fault", "backup", "it failed", "retry")
        begun = await alice.sees(room, GHOST, "Fault: backup: it failed")
        async with stack.down():
            await stack.run("bridge", "report", "backup")
        ended = await alice.sees(room, GHOST, "Resolved: backup")
        assert await notified(alice) == [begun["event_id"], ended["event_id"]]
        assert list(alice.client.invited_rooms) == []
