"""Hydrogen in Chromium: a direct message, a code answer and a question. The agent is scripted.

`CORRAL_SCREENSHOT=FILE.png` keeps a picture of the chat.
"""

import asyncio
import os
from pathlib import Path

import pytest

from tests.contract.bridge.conversation.deployment import ECHO
from tests.harness import browser
from tests.harness.bridge.nio_person import PASSWORD, ok

pytestmark = pytest.mark.asyncio(loop_scope="session")

PACKAGES = (
    "hydrogen-view-sdk@0.3.1",
    "esbuild@0.25.0",
    "@matrix-org/olm@3.2.15",
)
CODE = "du -ah /var/log | sort -rh | head -n 3"
TURNS = [  # the message, the task's state, its reply, and the text to wait for
    (
        "How do I find the largest logs?",
        "COMPLETED",
        f"Sort by **size**:\n```sh\n{CODE}\n```\n| Log | Size |\n|-|-|\n| syslog | 2*3*4 MB |",
        CODE,
    ),
    ("Clean them up, please.", "INPUT_REQUIRED", "How many days should I keep?", "How many days"),
    ("Seven.", "COMPLETED", "Done. I kept the last **7 days** in `/var/log`.", "I kept the last"),
]


async def converse(url, person, steps, folder, pictured_from=0):
    """Send each step's message, wait for its text, and return what the page shows."""
    given = {
        "homeserver": url,
        "user": person.name,
        "password": PASSWORD,
        "steps": steps,
        "picturedFrom": pictured_from,
        "screenshot": os.environ.get("CORRAL_SCREENSHOT", str(folder / "conversation.png")),
    }
    script = Path(__file__).with_name("hydrogen.cjs")
    return await asyncio.to_thread(browser.run_script, script, given, *PACKAGES)


@pytest.mark.timeout(900)
async def test_a_conversation_in_a_web_client(plain_chats, bridge, alice, tmp_path):
    ok(await alice.client.set_displayname("you"))
    await alice.sees(await alice.room(ECHO, is_direct=True), ECHO, "Hi, I am Echo")
    bridge.script |= {message: (f"TASK_STATE_{state}", reply) for message, state, reply, _ in TURNS}
    steps = [(message, expected) for message, _, _, expected in TURNS]
    page = await converse(bridge.url, alice, steps, tmp_path)
    assert [block.strip() for block in page["code"]] == [CODE]
    assert page["cells"] == ["syslog", "2*3*4 MB"]
    assert page["bold"] == ["size", "7 days"]
    assert bridge.prompts() == [turn[0] for turn in TURNS]
    assert bridge.received[1].task == bridge.received[2].task
