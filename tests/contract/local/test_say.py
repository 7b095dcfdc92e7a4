"""`corral say`: its answers, output formats and exit statuses."""

from corral.local.servers.matrix_client import replies_to, shown
from tests.contract.local.kit import Shell
from tests.harness.bridge.homeserver import ready_to_start


async def test_an_answer_is_a_reply_to_its_question(reachable):
    ready_to_start()
    shell = Shell(reachable)
    with shell.up("--bridge"):
        assert shell.say("ask which?", "--answer", "blue") == "You said: blue"
        async with shell.room() as (person, room_id):
            events = await person.history(room_id)
    (question,) = [event for event in events if shown(event).startswith("which?")]
    (answer,) = [event for event in events if shown(event) == "blue"]
    assert replies_to(answer) == question["event_id"]
    assert not answer["content"]["m.relates_to"].get("is_falling_back")
