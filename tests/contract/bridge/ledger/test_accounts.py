"""An ordinary account runs each message once, across outages and restores."""

import asyncio
from datetime import timedelta
from unittest.mock import patch

import pytest
import pytest_asyncio
from aiohttp import web
from mautrix.api import Method
from mautrix.errors import MatrixConnectionError

from corral.bridge.account import ownership, session
from corral.bridge.account.chats import DirectChats
from corral.bridge.account.claims import BATCHES_TYPE, RECORD_TYPE, allow_take_over
from corral.bridge.account.session import SQL, Account, AccountError
from corral.bridge.appservice.server import Intake
from corral.bridge.errors import LedgerError
from corral.bridge.incoming import Incoming
from corral.bridge.ledger.transactions.admission import LedgerAdmission
from corral.bridge.matrix.api import HomeserverError
from corral.bridge.matrix.messages import PARTIAL, PLACEHOLDER
from corral.bridge.settings import AgentSettings
from corral.local.starting import take_over
from tests.contract.bridge.ledger.chat import SCOUT
from tests.contract.bridge.ledger.kit import ALICE, SMALL, mention
from tests.contract.bridge.ledger.stub_homeserver import SYNC_EVENTS, refuse

pytestmark = pytest.mark.suite("quick")

RIVAL = {"deployment": "b", "generation": 9, "generation_id": "b"}


@pytest.fixture
def secret(tmp_path):
    (tmp_path / "secret").write_text("a password")
    return tmp_path / "secret"


@pytest_asyncio.fixture(loop_scope="session")
async def account(chat, secret):
    """An account with a stored session. The bridge does not run."""
    await session.add_account(chat.ledger, SCOUT, chat.url)
    await chat.ledger.execute(SQL["save_session"], SCOUT, "DEVICE", "old", "old-refresh", 1)
    agent = AgentSettings(url=chat.url, account=SCOUT, account_password_file=secret)
    return Account(agent, chat.url, chat.ledger, chat.http, may_log_in=True)


@pytest.fixture
def start(chat, secret):
    async def start_account(credential="account_password_file", **settings):
        scout = {"account": SCOUT, credential: secret}
        await chat.start(scout=scout, allowed_senders=["@a*:example.org"], **settings)

    return start_account


async def ask(chat, word):
    chat.add_message(f"@scout reply {word}")
    await chat.wait_for_post(word)
    await chat.wait_for_row("SELECT count(*) = count(terminal_at) FROM bridge_delegations")


async def test_a_first_start_runs_no_history_and_accepts_no_transaction(chat, start):
    old = chat.add_message("@scout reply old")
    await start()
    await chat.deliver(old, 404)
    await ask(chat, "newest")
    assert chat.prompts == ["reply newest"]


async def test_the_whole_gap_is_read_after_an_outage_even_if_that_fails_at_first(chat, start):
    await start()
    await chat.stop()
    for word in "abc":
        for body in (f"@scout reply {word}", *["chatter"] * 5):
            chat.add_message(body)
    chat.server.responses["/messages"] = lambda: refuse(500, "M_UNKNOWN")
    await start()
    chat.server.responses.clear()
    await ask(chat, "newest")
    assert chat.prompts == ["reply a", "reply b", "reply c", "reply newest"]
    assert chat.server.count_requests("/login") == 1


async def test_a_forgotten_position_loses_no_message_and_runs_no_history(chat, start):
    await session.add_account(chat.ledger, SCOUT, chat.url)
    await chat.ledger.execute(
        "UPDATE bridge_accounts SET position = 'forgotten',"
        " first_sync_at = now() - interval '1 day', synced_at = now() - interval '1 minute'"
    )
    for word, age_min in (("old", 30), ("missed", 2)):
        chat.add_message(f"@scout reply {word}")["unsigned"]["age"] = age_min * 60_000
    for _ in range(SYNC_EVENTS):
        chat.add_message("chatter")
    await start()
    await chat.wait_for_post("missed")
    assert await chat.ledger.fetchval("SELECT count(*) FROM bridge_delegations") == 1


async def test_the_position_moves_only_after_its_events_are_stored(chat, start):
    await start()
    with patch.object(Intake, "admit_events", side_effect=LedgerError("down")) as admit:
        chat.add_message("@scout reply kept")
        await chat.wait_for(lambda: admit.called, "a failed admission")
    await ask(chat, "newest")
    assert chat.prompts == ["reply kept", "reply newest"]


async def test_messages_do_not_run_again_after_a_restore(chat, start):
    await start()
    backup = await chat.ledger.fetchrow("SELECT position, batches FROM bridge_accounts")
    await ask(chat, "once")
    chat.add_message("@scout reply lost")
    (await chat.wait_for_post("lost"))["content"]["body"] = PLACEHOLDER
    chat.add_message("@scout reply half")
    (await chat.wait_for_post("half"))["content"][PARTIAL] = True
    caught_up = "SELECT position = $1 FROM bridge_accounts"
    chat.add_message("a later batch, after the first was announced", SCOUT)
    await chat.wait_for_row(caught_up, str(len(chat.server.events)))
    await chat.stop()
    await chat.ledger.execute(
        "TRUNCATE bridge_delegations, bridge_seen, bridge_appservice_transactions CASCADE"
    )
    await chat.ledger.execute("UPDATE bridge_accounts SET position = $1, batches = $2", *backup)
    await start()
    reasons = await chat.wait_for_row("SELECT array_agg(reason) FROM bridge_delegations")
    assert reasons == ["may_have_run"] * 2  # the reply to the other one is in the room
    await ask(chat, "newest")
    assert chat.prompts == ["reply once", "reply lost", "reply half", "reply newest"]


async def test_another_deployments_account_is_used_only_after_a_take_over(chat, start):
    other = {"deployment": "b", "generation": 1, "generation_id": "b", "start": 1, "start_id": "b"}
    chat.server.account_data[SCOUT, RECORD_TYPE] = other
    await start(unready="account_in_use")
    assert [chat.server.count_requests(path) for path in ("/sync", "/logout")] == [0, 1]
    await allow_take_over(chat.ledger, [SCOUT])
    await start()
    await chat.stop()
    chat.server.account_data[SCOUT, RECORD_TYPE] = other | {"generation": 3}
    await start(unready="account_taken_over")


async def test_a_take_over_expires_and_serves_once(
    chat, account, one_target, tmp_path, blockbuster
):
    blockbuster.deactivate()  # `corral up` applies the request before it serves anybody

    async def check_at_start():
        await take_over.apply_request(tmp_path, one_target.dsn)
        account.guard = ownership.Ownership(account, chat.ledger)
        return await account.check_ownership()

    chat.server.account_data[SCOUT, BATCHES_TYPE] = {"batches": 1}  # all that release 0.4 writes
    with patch.object(take_over, "TAKE_OVER_WITHIN", timedelta(0)):
        take_over.store_request(tmp_path, [SCOUT])
    assert await check_at_start() == "account_in_use"
    take_over.store_request(tmp_path, [SCOUT])
    assert await check_at_start() is None
    chat.server.account_data[SCOUT, RECORD_TYPE] |= RIVAL
    assert await check_at_start() == "account_taken_over"


async def test_a_running_bridge_stops_at_a_take_over_and_calls_no_agent(
    chat, start, one_target, monkeypatch
):
    monkeypatch.setattr(ownership, "TRUSTED_S", 3_600)
    await start()
    chat.server.account_data[SCOUT, RECORD_TYPE] |= RIVAL
    changed = {"next_batch": "0", "account_data": {"events": [{"type": RECORD_TYPE}]}}
    chat.server.responses["/sync"] = lambda: web.json_response(changed)
    chat.add_message("ends the open sync")
    await chat.wait_for_row("SELECT problem = 'account_taken_over' FROM bridge_accounts")
    admission = LedgerAdmission(one_target, SMALL)
    await admission.admit(Incoming("queued", bytes(32), (), (mention("a"),)))
    await admission.close()
    await chat.wait_for_row("SELECT true FROM bridge_delegations AS d WHERE d::text ~ 'taken_over'")
    assert chat.prompts == []


@pytest.mark.parametrize(
    ("record", "outcome"), [(RIVAL, "account_taken_back"), ({}, "answered")], ids=["lost", "kept"]
)
async def test_a_waiting_message_runs_only_if_the_account_was_never_lost(
    chat, start, one_target, record, outcome
):
    await start()
    await chat.stop()
    waiting = mention("a", text="reply waiting")
    admission = LedgerAdmission(one_target, SMALL)
    await admission.admit(Incoming("queued", bytes(32), (), (waiting,)))
    await admission.close()
    chat.server.account_data[SCOUT, RECORD_TYPE] |= record
    await allow_take_over(chat.ledger, [SCOUT])
    await start()
    assert await chat.outcome(waiting.event_id) == outcome
    await ask(chat, "newest")
    assert len(chat.find_posts("took over my account")) + chat.prompts.count(waiting.text) == 1


async def test_nobody_is_invited_while_the_keys_may_be_replaced(chat, account):
    chats = DirectChats(account, chat.ledger, [ALICE], True)
    synced = asyncio.Event()
    synced.set()
    account.may_invite.clear()
    with patch.object(chats, "_open_missing", return_value=True) as invite:
        running = asyncio.create_task(chats.run(synced))
        await chat.wait_for(lambda: chats.tried.is_set() or running.done(), "the start")
        invite.assert_not_called()
        account.may_invite.set()
        await running
        invite.assert_called_once()


async def test_messages_from_before_the_invitation_do_not_run(chat, start):
    await start()
    chat.server.create_room("!new:example.org", ALICE)
    for word, membership in (("before", "invite"), ("after", "join")):
        chat.add_message(f"@scout reply {word}", room="!new:example.org")
        chat.server.set_member("!new:example.org", SCOUT, membership)
    await chat.wait_for_post("after", "!new:example.org")
    assert chat.prompts == ["reply after"]


@pytest.mark.parametrize("credential", ["account_password_file", "account_token_file"])
async def test_another_users_credential_is_not_used(chat, start, credential):
    chat.server.account = ALICE
    await start(credential, unready="token_of_other_user")
    assert chat.server.count_requests("/sync") == 0


async def test_a_refused_password_is_not_tried_again(chat, start):
    chat.server.responses["/login"] = lambda: refuse(403, "M_FORBIDDEN")
    await start(unready="password_wrong")
    with pytest.raises(AccountError, match="password_wrong"):
        await chat.bridge._sessions["scout"].request(Method.GET, "sync")
    assert chat.server.count_requests("/login") == 1


async def test_the_password_does_not_follow_a_redirect(chat, start):
    chat.server.responses["/login"] = lambda: web.Response(
        status=307, headers={"Location": "/moved"}
    )
    await start(unready="first_sync")
    await chat.wait_for(lambda: chat.server.count_requests("/login") > 1, "a second attempt")
    assert chat.server.count_requests("/moved") == 0


async def test_a_refreshed_token_is_used_only_after_it_is_stored(chat, account):
    issued = {"access_token": "new", "refresh_token": "new-refresh"}
    chat.server.responses["/refresh"] = lambda: web.json_response(issued)
    chat.server.expired_tokens.add("old")
    dying = SQL["save_session"].replace("*", "*, pg_terminate_backend(pg_backend_pid())")
    with patch.object(session, "SQL", {**SQL, "save_session": dying}):
        for _ in range(2):  # the second request would use a token that the first kept in memory
            with pytest.raises(MatrixConnectionError):
                await account.request(Method.GET, "joined_rooms")
    assert "new" not in chat.server.tokens
    await account.request(Method.GET, "joined_rooms")
    stored = await chat.ledger.fetchrow("SELECT access_token, refresh_token FROM bridge_accounts")
    assert (dict(stored), chat.server.tokens[-1]) == (issued, "new")
    assert chat.server.count_requests("/login") == 0


async def test_a_login_needs_an_unknown_token_and_a_refused_refresh(chat, account):
    async def fail_request(path, status, errcode):
        with (
            patch.dict(chat.server.responses, {path: lambda: refuse(status, errcode)}),
            pytest.raises(HomeserverError),
        ):
            await account.request(Method.GET, "joined_rooms")
        assert chat.server.count_requests("/login") == 0

    chat.server.responses["/refresh"] = lambda: refuse(401, "M_UNKNOWN_TOKEN")
    outages = [(429, "M_LIMIT_EXCEEDED"), (500, "M_UNKNOWN")]
    for refusal in [(401, ""), (401, "M_USER_LOCKED"), (403, "M_FORBIDDEN"), *outages]:
        await fail_request("/joined_rooms", *refusal)
    chat.server.expired_tokens.add("old")
    for refusal in outages:
        await fail_request("/refresh", *refusal)
    await account.request(Method.GET, "joined_rooms")
    assert chat.server.count_requests("/login") == 1
