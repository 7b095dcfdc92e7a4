"""A conversation's uploads and its list of interrupted calls survive SIGKILL of the runner."""

import pytest

from corral.local.stack.cowboy import RUNNER
from tests.contract.agents import AgentChannel, house_with
from tests.crash.test_acp_kills import in_turn
from tests.harness.inbound.boundaries import UPLOADING
from tests.unit.runner.turns.conftest import STUB

FILE = {"corral_attachments": '[{"name": "a.txt", "base64": "aGk="}]'}


@pytest.mark.suite("ci")
async def test_the_list_and_the_upload_survive_three_kills():
    points = ["runner.acp.approved", UPLOADING, "runner.acp.asked"]
    async with house_with({"kind": "acp", "command": STUB}, {RUNNER: in_turn(points)}) as house:
        await house.start()
        chat = AgentChannel(house)
        await chat.answer(await chat.say("tool edit app.py\nrun send"), "yes")
        for _ in range(2):
            assert (await chat.say("run deploy", **FILE)).outcome == "interrupted"
        assert sorted(house.kills()) == sorted(points)
        told = (await chat.say("show prompt")).content
        assert b"Finished: edited `app.py`. Started, result unknown: `send`." in told
        assert (await chat.say("sh cat corral-attachments/*")).content == b"hi"
        assert b"`send`" not in (await chat.say("show prompt")).content
        await chat.say("/clear")
        assert not list(house.topology.state_dir.rglob("*a.txt"))
