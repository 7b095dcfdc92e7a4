"""Budgets and reminders with the real Claude adapter and a scripted model, from room to agent."""

import asyncio
from collections import Counter

import aiohttp
import pytest
import pytest_asyncio

from corral.bridge.ledger.database import connection
from corral.local.servers.matrix_client import shown
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.servers.wait import until_async
from corral.local.stack.bridge import ghost_of
from tests.agents.test_turns import ask, call, lab, runner_for, share_channels
from tests.harness.bridge.webhook_sender import sign, write_secret
from tests.harness.chain.stack import AGENT, PATIENCE_S, ChainStack

__all__ = ["lab"]
pytestmark = pytest.mark.asyncio(loop_scope="module")


class ScheduleStack(ChainStack):
    def _edit(self, sources):
        super()._edit(sources)
        sources["sources"]["a2a"]["schedule_tool"] = True


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def chain(lab):
    stack = ScheduleStack(runner_for(lab, "claude"))
    share_channels(stack.deployment, lab)
    async with stack:
        yield stack


async def fetch(chain, query, *values):
    async with connection(chain.ledger) as made:
        return await made.fetch(query, *values)


async def new_room(chain):
    room = await chain.person.create_room("", [ghost_of(AGENT)])
    await chain.bridge.joined(chain.person, room, ghost_of(AGENT))
    return room


async def ended_jobs(chain, room):
    async def read():
        query = "SELECT * FROM bridge_delegations WHERE room_id = $1 ORDER BY seq"
        jobs = await fetch(chain, query, room)
        return all(job["terminal_at"] and not job["notice_pending"] for job in jobs) and jobs

    return await until_async(read, PATIENCE_S, "the room's jobs to end")


async def test_a_storm_stops_at_the_cost_limit(chain):
    room, port = await new_room(chain), free_port()
    await ask(chain.person, room, "hello")
    [first] = await ended_jobs(chain, room)
    limit = round(4 * first["cost"], 6)
    hook = {"agent": AGENT, "room": room, "prompt": "Look.", "auth": "bearer"}
    await chain.restart_bridge(
        webhooks={"ci": hook | {"secret_file": write_secret(chain.base)}},
        webhook_port=port,
        room_queue_capacity=128,
        order="conversation",
        unprompted_budget={"cost": limit},
        unprompted_share=1,
    )
    async with aiohttp.ClientSession(f"http://{LOOPBACK}:{port}") as http:

        async def post(number):
            headers = sign("bearer", b"", str(number))
            async with http.post("/hooks/ci", data=b"{}", headers=headers) as response:
                return response.status

        assert await asyncio.gather(*map(post, range(30))) == [202] * 30
    jobs = (await ended_jobs(chain, room))[1:]
    reasons = Counter(job["reason"] for job in jobs)
    # Costs vary, because the adapter asks for a title in the background.
    costs = [job["cost"] for job in jobs if job["reason"] == "answered"]
    assert round(sum(costs[:-1]), 6) < limit <= round(sum(costs), 6)
    assert reasons == {"answered": len(costs), "unprompted_budget_exhausted": 30 - len(costs)}
    assert sum("used up" in shown(event) for event in await chain.person.history(room)) == 1


async def test_the_agent_moves_and_cancels_a_reminder_in_the_askers_zone(chain):
    person, room = chain.person, await new_room(chain)
    await person.call("PUT", f"/profile/{person.user_id}/m.tz", {"m.tz": "Asia/Tokyo"})
    await chain.restart_bridge()  # it has cached the profile

    async def use(tool, **arguments):
        _, reply = await ask(person, room, call(tool, **arguments), "yes")
        await ended_jobs(chain, room)
        return reply, await fetch(chain, "SELECT * FROM bridge_schedules")

    reply, stored = await use("schedule", when="every 5s", prompt="Stretch.")
    assert ("at least 60 s apart" in reply, stored) == (True, [])
    _, [made] = await use("schedule", when="every day at 9 p.m.", prompt="Stretch.")
    assert (made["time_zone"], made["next_at"].hour) == ("Asia/Tokyo", 12)
    name = made["schedule_id"]
    assert name in (await use("list_schedules"))[0]
    _, [moved] = await use("reschedule", id=name, when="every day at 10 p.m.")
    assert (moved["prompt"], moved["next_at"].hour) == ("Stretch.", 13)
    _, [removed] = await use("unschedule", id=name)
    assert removed["state"] == "ended"
