"""An agent on an ordinary account, within Synapse's default rate limits."""

import nio
import pytest

from corral.local.stack.bridge import BRIDGE
from tests.contract.bridge.conversation.test_notifications import notified
from tests.harness.bridge.account_stack import ALICE, BOB, account_stack
from tests.harness.bridge.encrypted_stack import GHOST
from tests.harness.bridge.nio_person import ok, shown


@pytest.mark.suite("ci")
async def test_it_answers_in_an_encrypted_chat():
    async with account_stack() as stack, stack.sender(ALICE) as alice:
        await stack.start(BRIDGE)
        room = await stack.accept_chat(alice)
        await alice.sees(room, GHOST, "Hi, I am echo")
        await alice.ask(room)
        assert await alice.ciphertexts(room)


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


async def test_answers_go_before_progress_and_all_arrive():
    settings = {"placeholder_after_s": 0, "plain_direct_chats": False, "welcome": False}
    async with account_stack(**settings) as stack, stack.sender(ALICE) as alice:
        await stack.start(BRIDGE)
        room = await stack.accept_chat(alice)
        await alice.say(room, "slow 6 the first answer")
        await alice.sees(room, GHOST, "% done")
        texts = [f"answer {number}." for number in range(11)]
        for text in texts:
            await alice.say(room, f"slow 0.3 {text}")
        await alice.sees(room, GHOST, texts[-1])
        await stack.idle()
        bodies = [shown(one)["body"] for one in alice.messages(room, GHOST)]
        assert [body for body in bodies if body in texts] == texts
        assert bodies[-6:] == texts[-6:]  # with no placeholder or progress between them


async def test_a_kick_is_noticed_and_a_new_invitation_accepted():
    async with account_stack(welcome=False) as stack, stack.sender(ALICE) as alice:
        await stack.start(BRIDGE)
        room = await alice.room(GHOST)
        await alice.ask(room)
        async with stack.down():
            last = await alice.say(room, "before the kick", mention=[GHOST])
            ok(await alice.client.room_kick(room, GHOST))
            await alice.say(room, "while it is out")
        await stack.until("SELECT terminal_at FROM bridge_delegations WHERE event_id = $1", last)
        async with stack.down():
            ok(await alice.client.room_invite(room, GHOST))
            await alice.say(room, "after the invitation")
            for number in range(30):
                await alice.send(room, {"number": number}, "org.example.filler")
        await alice.sees(room, GHOST, "after the invitation")
        assert stack.agent.prompts[1:] == ["after the invitation"]
