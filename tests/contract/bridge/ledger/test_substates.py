"""The running bridge enters each sub-state of `domain`'s table, and only in the listed states."""

from dataclasses import replace

import pytest
import pytest_asyncio

from corral.bridge import ports
from corral.bridge.worker.following import poll
from corral.core.wire.a2a import HELD_OUTCOME
from tests.contract.bridge.ledger.chat import DIRECT, SCOUT
from tests.contract.bridge.ledger.kit import ALICE
from tests.contract.bridge.ledger.test_absent_agents import FAST, GATEWAY, Link
from tests.contract.bridge.ledger.test_automatic_retries import script_failures
from tests.unit.bridge.test_domain import read_substates

pytestmark = pytest.mark.suite("ci")
SUBSTATES = read_substates()
RECORD = """
CREATE SCHEMA observed;
CREATE TABLE observed.entries (condition text, state text);
CREATE FUNCTION observed.record() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    condition text;
    begins boolean;
BEGIN
    FOREACH condition IN ARRAY TG_ARGV LOOP
        EXECUTE format('SELECT (SELECT %1$s FROM (SELECT $1.*) AS d) IS NOT TRUE'
                       '   AND (SELECT %1$s FROM (SELECT $2.*) AS d) IS TRUE', condition)
           INTO begins USING OLD, NEW;
        INSERT INTO observed.entries SELECT condition, NEW.state WHERE begins;
    END LOOP;
    RETURN NULL;
END $$;
CREATE TRIGGER observe AFTER INSERT OR UPDATE ON bridge_delegations
    FOR EACH ROW EXECUTE FUNCTION observed.record(CONDITIONS)
""".replace("CONDITIONS", ", ".join(f"$${condition}$$" for condition in SUBSTATES))


@pytest_asyncio.fixture(loop_scope="session")
async def observed(chat):
    await chat.ledger.execute(RECORD)
    yield
    await chat.stop()
    await chat.ledger.execute("DROP SCHEMA observed CASCADE")


async def wait_for_job(chat, event_id, condition):
    query = f"SELECT {condition} FROM bridge_delegations WHERE event_id = $1"
    await chat.wait_for_row(query, event_id)


async def steer_and_hold(chat):
    turn = await chat.write("task inf x", room=DIRECT)
    await wait_for_job(chat, turn, "polls > 0")
    for text in ("task 0 x", "fail"):
        await chat.ask(f"!now {text}", room=DIRECT)
    declined = await chat.write("!now reject x", room=DIRECT)
    await wait_for_job(chat, declined, "steering = 'declined'")
    held = ports.TaskView("task-1", "c", ports.TaskState.WORKING, "Held.", notice=HELD_OUTCOME)
    chat.agent.get_answers.append(ports.Task(held))
    await chat.outcome(declined)
    chat.agent.finish()
    await chat.outcome(turn)


async def wait_for_full_agent(chat):
    send = chat.agent.send

    async def refuse_once(_submission):
        chat.agent.send = send
        return ports.NotSent("a2a_full", full=True)

    chat.agent.send = refuse_once
    await chat.ask("reply x", room=DIRECT)


async def wait_through_outage(chat):
    """One job asks, one is queued at the agent, and one is not sent."""
    room = "!third:example.org"
    chat.server.create_room(room, ALICE, SCOUT)
    link = Link(chat.agent)
    asking = await chat.write("@scout ask x")
    await chat.wait_for_question()
    await chat.write("@scout reply aside")
    queued = await chat.write("queued 0 x", room=DIRECT)
    await wait_for_job(chat, queued, "wait_cause = 'busy'")
    link.is_cut = True
    for job in (asking, queued):
        await wait_for_job(chat, job, "wait_cause = 'reconnect'")

    # Postponed, these two leave the only worker to a later job, and still count as disconnected
    # when the agent returns.
    await chat.stop()
    await chat.ledger.execute(
        "UPDATE bridge_delegations SET due_at = now() + interval '5 min' WHERE task_id IS NOT NULL"
    )
    await chat.start(**FAST | {"retry_max_s": 600}, concurrency=1, room_rate_per_min=0)
    unsent = await chat.write("reply x", room=room)
    await wait_for_job(chat, unsent, "wait_cause = 'reconnect'")
    link.is_cut = False
    await wait_for_job(chat, unsent, "wait_cause = 'workers'")


@pytest.mark.usefixtures("observed")
async def test_the_bridge_agrees_with_the_table_of_substates(chat, monkeypatch):
    monkeypatch.setattr(poll, "QUEUED_AFTER_S", 0)
    chat.agent.card_answer = replace(GATEWAY, steering=True, chat=True)
    await chat.start(**FAST, concurrency=1, room_rate_per_min=0)
    await steer_and_hold(chat)
    await wait_for_full_agent(chat)
    script_failures(chat.agent)
    await chat.ask("fail limit x", room=DIRECT)
    delayed = chat.add_message("reply dependent", room=DIRECT)
    delayed["unsigned"]["age"] = 120_000
    await chat.deliver(delayed)
    await wait_through_outage(chat)
    entries = await chat.ledger.fetch("SELECT DISTINCT condition, state FROM observed.entries")
    assert {condition for condition, _ in entries} == set(SUBSTATES)
    assert [entry for entry in entries if entry["state"] not in SUBSTATES[entry["condition"]]] == []
