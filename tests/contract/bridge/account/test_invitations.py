"""People who do not exist, do not accept an account's invitation, or leave its chat."""

import json

import pytest

from corral.local.servers import wait
from corral.local.stack.bridge import BRIDGE, SERVER_NAME
from tests.harness.bridge.account_stack import ALICE, BOB, account_stack
from tests.harness.bridge.encrypted_stack import GHOST, encryption_on
from tests.harness.bridge.nio_person import ok

TYPO = f"@alcie:{SERVER_NAME}"
HIDDEN = {
    "require_auth_for_profile_requests": True,
    "limit_profile_requests_to_users_who_share_rooms": True,
}


async def list_warnings(stack, command):
    status, output = await stack.run("bridge", command, "--json")
    assert status == 0
    texts = [found["text"] for found in json.loads(output)["checks"] if found["level"] == "warning"]
    return sorted(" ".join(text.split()[:4]) for text in texts if text.startswith("@"))


@pytest.mark.parametrize("homeserver", [{}, HIDDEN], ids=["public profiles", "hidden profiles"])
async def test_a_typo_and_unaccepted_invitations_are_warnings(homeserver):
    async with (
        account_stack(homeserver, allowed_senders=[ALICE, BOB, TYPO]) as stack,
        stack.sender(ALICE) as alice,
        stack.sender(BOB) as bob,
    ):
        await stack.start(BRIDGE)
        doubted = [TYPO, ALICE, BOB] if homeserver else [TYPO]
        assert await list_warnings(stack, "status") == [f"{one} may not exist:" for one in doubted]
        (room,) = await bob.until(lambda: list(bob.client.invited_rooms), "an invitation")
        ok(await bob.client.room_leave(room))
        await alice.ask(await stack.accept_chat(alice))
        assert await list_warnings(stack, "doctor") == [
            f"{TYPO} has not accepted",
            f"{TYPO} may not exist:",
            f"{BOB} has declined the",
        ]
        await bob.ask(await bob.room(GHOST))
        assert BOB not in str(await list_warnings(stack, "doctor"))


async def test_a_person_who_opens_another_chat_is_told_of_their_reminder():
    async with account_stack() as stack, stack.sender(ALICE) as alice:
        await stack.start(BRIDGE)
        old = await stack.accept_chat(alice)
        await alice.say(old, "!schedule in 2h water the plants")
        await alice.sees(old, GHOST, "It sends this text")
        ok(await alice.client.room_leave(old))
        new = await alice.room(GHOST, initial_state=encryption_on())
        told = await alice.sees(new, GHOST, "from a chat that you left")
        assert "water the plants" in told["content"]["body"]


async def test_an_id_in_the_wrong_case_is_named_and_admits_nobody():
    listed = ALICE.replace("@a", "@A")
    hint = f"did you mean {ALICE} instead of {listed}?"
    async with account_stack(allowed_senders=[listed]) as stack, stack.sender(ALICE) as alice:
        await stack.start(BRIDGE)
        for command in ("status", "doctor"):
            assert hint in (await stack.run("bridge", command, "--json"))[1]
        room = ok(await alice.client.room_create(invite=[GHOST])).room_id
        log = stack.supervisor.log_file(BRIDGE)
        await wait.until_true(lambda: hint in log.read_text(), 60, "the refusal to be logged")
        assert len(ok(await alice.client.joined_members(room)).members) == 1
