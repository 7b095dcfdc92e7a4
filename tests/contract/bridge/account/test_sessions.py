"""Passwords, tokens and devices of an account, and what its owner is told when they fail."""

import time

from vodozemac import Account

from corral.bridge.encryption.protocol import Identity
from corral.local.servers import wait
from corral.local.stack.bridge import BRIDGE
from tests.harness.bridge.account_stack import ALICE, BOT_PASSWORD, account_stack
from tests.harness.bridge.encrypted_stack import GHOST

AUTH = {
    "type": "m.login.password",
    "identifier": {"type": "m.id.user", "user": GHOST},
    "password": BOT_PASSWORD,
}
TOKEN = "SELECT access_token FROM bridge_accounts"


async def read_master_key(stack):
    keys = await stack.bot.call("POST", "/keys/query", {"device_keys": {GHOST: []}})
    return keys["master_keys"][GHOST]["keys"]


async def test_a_wrong_or_changed_password_is_explained_and_replies_wait():
    async with account_stack(welcome=False) as stack, stack.sender(ALICE) as alice:
        file = stack.base / "password"
        file.write_text("a typo")
        async with stack.starting():
            finding = await stack.problem("password_wrong")
            assert "password is wrong" in finding["text"]
            assert "password file" in finding["hint"]
            assert "password_wrong" in await stack.findings("doctor")
            file.write_text(f"{BOT_PASSWORD}\n")
        room = await stack.accept_chat(alice)
        await alice.say(room, "slow 600 the waiting answer")
        await stack.until("SELECT task_id FROM bridge_delegations")
        await stack.bot.call("POST", "/account/password", {"new_password": "other", "auth": AUTH})
        stack.agent.finish()
        await stack.problem("password_wrong")
        file.write_text("other")
        await alice.sees(room, GHOST, "the waiting answer")
        await alice.ask(room)
        assert "password_wrong" not in await stack.findings()


async def test_tokens_that_expire_in_seconds_are_refreshed_without_a_login():
    expiry = {"refreshable_access_token_lifetime": "2s"}
    async with account_stack(expiry, welcome=False) as stack, stack.sender(ALICE) as alice:
        await stack.start(BRIDGE)
        room, device = await stack.accept_chat(alice), await stack.device()
        tokens = set()
        while len(tokens) < 6:
            await wait.at(time.monotonic() + 2)
            await alice.ask(room)
            tokens.add(await stack.value(TOKEN))
        async with stack.down():
            await alice.say(room, "while it was down")
            await wait.at(time.monotonic() + 2)  # the token expires
            assert "device_unpublished" not in await stack.findings("doctor")
        await alice.sees(room, GHOST, "while it was down")
        assert (stack.logins(), await stack.device()) == (1, device)


async def test_an_ended_session_keeps_its_device_and_a_deleted_one_is_replaced():
    async with account_stack(welcome=False) as stack, stack.sender(ALICE) as alice:
        await stack.start(BRIDGE)
        room, device = await stack.accept_chat(alice), await stack.device()
        async with stack.down():
            await stack.value("UPDATE bridge_accounts SET access_token = 'x', refresh_token = 'y'")
            await alice.say(room, "its key waits for the old device")
        await alice.sees(room, GHOST, "its key waits for the old device")
        assert await stack.device() == device
        await stack.bot.call("DELETE", f"/devices/{device}", {"auth": AUTH})
        await alice.send(room, {}, "org.example.wake")
        new = await stack.device(other_than=device)
        await alice.until(lambda: new in alice.client.device_store[GHOST], "the new device")
        await alice.ask(room)
        assert "device was deleted" in stack.log()


async def test_a_pasted_token_works_until_its_device_is_deleted():
    async with account_stack(welcome=False) as stack, stack.sender(ALICE) as alice:
        stack.use_token(alice.client.access_token)
        async with stack.starting():
            await stack.problem("token_of_other_user")
            stack.use_token(stack.bot.token)
        room = await stack.accept_chat(alice)
        await alice.ask(room)
        await stack.bot.call("POST", "/logout", {})
        await alice.send(room, {}, "org.example.wake")
        assert "device was deleted" in (await stack.problem("token_unknown"))["text"]
        old = await stack.device()
        await stack.bot.login(BOT_PASSWORD)
        stack.use_token(stack.bot.token)
        new = await stack.device(other_than=old)
        await alice.until(lambda: new in alice.client.device_store[GHOST], "the new device")
        await alice.ask(room)
        assert (stack.logins(), await stack.value(TOKEN)) == (0, None)


async def test_the_keys_of_another_client_are_replaced_only_on_request():
    async with account_stack(welcome=False) as stack, stack.sender(ALICE) as alice:
        device_id = (await stack.bot.call("GET", "/account/whoami"))["device_id"]
        other = Identity(GHOST, device_id, Account(), Account(), Account())
        await stack.bot.call("POST", "/keys/upload", {"device_keys": other.device_keys()})
        await stack.bot.call("POST", "/keys/device_signing/upload", other.cross_signing_keys())
        original, config = await read_master_key(stack), stack.config_file.read_text()
        stack.use_token(stack.bot.token)
        async with stack.starting():
            await stack.problem("device_in_use")
            stack.config_file.write_text(config)
            stack.supervisor.kill(BRIDGE)
        await alice.ask(await stack.accept_chat(alice))
        assert await read_master_key(stack) == original
        assert (
            "replace_cross_signing" in (await stack.findings("doctor"))["device_unsigned"]["hint"]
        )
        async with stack.down():
            stack.configure({"replace_cross_signing": True})
        assert await read_master_key(stack) != original
        assert "device_unsigned" not in await stack.findings("doctor")


async def test_a_shared_and_then_deactivated_account_is_reported():
    async with account_stack(welcome=False) as stack, stack.sender(ALICE) as alice:
        await stack.start(BRIDGE)
        room = await alice.room(GHOST)
        await stack.bot.say(room, "the owner writes as the agent")
        await stack.until("SELECT shared_at FROM bridge_accounts")
        assert "account of its own" in (await stack.findings())["account_shared"]["hint"]
        await stack.bot.call("POST", "/account/deactivate", {"auth": AUTH})
        code = await stack.until("SELECT problem FROM bridge_accounts")
        assert "deactivated" in (await stack.findings())[code]["text"]


async def test_a_reply_waits_until_the_terms_are_accepted():
    async with account_stack(welcome=False) as stack, stack.sender(ALICE) as alice:
        await stack.start(BRIDGE)
        room = await stack.accept_chat(alice)
        await alice.say(room, "slow 600 the waiting answer")
        await stack.until("SELECT task_id FROM bridge_delegations")
        (stack.base / "terms" / "en").mkdir(parents=True)
        terms = {"template_dir": str(stack.base / "terms"), "version": "1"}
        await stack.restart_homeserver(user_consent=terms | {"block_events_error": "Accept them."})
        stack.agent.finish()
        assert "accept them" in (await stack.problem("terms_not_accepted"))["hint"]
        await stack.restart_homeserver(user_consent=None)
        await alice.sees(room, GHOST, "the waiting answer")
        await stack.until("SELECT problem IS NULL FROM bridge_accounts")
