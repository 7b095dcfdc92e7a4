"""`corral trace` with the real programs finds a message to a live session by each of its ids.

tests/unit/overview/test_trace.py covers the bridge and the gateway, with stubs.
"""

import json
import sys
from typing import Any

from corral.local.stack.cowboy import DAEMON
from tests.contract.cowboy.test_operator import OPERATOR
from tests.contract.kit import AGENT, House
from tests.contract.live import PATIENCE_S, Live, turn_of
from tests.contract.streams import Backend
from tests.harness.commands import run_command


async def traced(house: House, live: Live, any_id: str, status: int = 0) -> dict[str, Any]:
    """What the program prints, as an operator who has the session's user, too."""
    protocol = house.backend.protocol
    environment = {**house.topology.environment(AGENT, redis=True, protocol=protocol)}
    credential = house.topology.rendered["identities"][OPERATOR]["credential"]
    environment |= {
        "COWBOY_REDIS_USERNAME": OPERATOR,
        "COWBOY_REDIS_PASSWORD_FILE": str(house.topology.credential_file(credential)),
        "TAMQ_SOCKET": str(live.tamq.socket),
    }
    argv = (sys.executable, "-P", "-m", "corral.main", "trace", any_id, "--json")
    ended = await run_command(*argv, timeout_s=PATIENCE_S, cwd=house.base, env=environment)
    assert ended.status == status, ended
    return ended.json()


async def test_a_live_sessions_message_by_each_of_its_ids(live: Live, one_backend: Backend) -> None:
    async with House(one_backend, only=("a2a",), changes=live.source()) as house:
        await house.start()
        session = await live.open(house, "silent")
        entry = await house.send("a2a", "a secret word", message_id="m-1")
        await house.until(lambda: live.shown, "the wake to be shown")
        waits = await traced(house, live, entry)
        assert [hop["kind"] for hop in waits["hops"]] == ["entry", "turn", "wake"]
        assert waits["gap"].startswith("the session has it (")
        taken = await house.cowboy("reply", turn_of(entry), "another secret")
        assert taken.status == 0, taken.err
        found = await house.until_answered("a2a", [entry])
        await live.until_withdrawn(1)
        await house.until_quiet("a2a")
        ((answer,),) = found.values()
        (wake,) = [receipt["message_id"] for receipt in await live.receipts()]
        ids = [entry, turn_of(entry), wake, answer.outbox_id]
        for any_id in (answer.outbox_id, "m-1"):
            whole = await traced(house, live, any_id)
            assert [hop["id"] for hop in whole["hops"]] == ids, any_id
            # A queued answer is not a delivered one: nobody reads this outbox.
            assert whole["gap"] == "no reader has acknowledged the reply in the outbox: no_reader"
            assert (whole["complete"], whole["starts"]) == (False, 1)
            assert "secret" not in json.dumps(whole)
        nobody = await traced(house, live, "m-2", 64)
        assert "has the id 'm-2'" in nobody["error"]["message"]
        await house.slay(DAEMON)
        lost = await traced(house, live, answer.outbox_id, 64)
        assert "cowboy scout: " in lost["error"]["hint"]  # it alone knows whose answer that is
        silent = await traced(house, live, wake)
        assert [hop["id"] for hop in silent["hops"]] == [entry, wake, answer.outbox_id]
        assert any("its daemon is unreachable" in text for text in silent["certain"])
        assert silent["starts"] is None
        live.end(session)
