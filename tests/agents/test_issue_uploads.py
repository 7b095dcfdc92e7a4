"""An issue's screenshot and log on a real Gitea reach the model of an isolated Claude."""

import base64
import json
import os
import re

import pytest

from tests.agents.test_forge import gitea, read_post, shop
from tests.agents.test_isolation import lab, list_options
from tests.agents.test_overnight import Night, allow_steps, read_options
from tests.agents.test_work import call
from tests.contract.conftest import reachable
from tests.contract.local.test_account import accept_chat, alice, bot, server
from tests.harness.agents.lab import write
from tests.harness.forge.uploads import attach, draw_png

__all__ = ["alice", "bot", "gitea", "lab", "reachable", "server", "shop"]
pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
SHOW = "RUN{{./step read 1}} NEXT HOLD{{listed}} RUN{{./step read 1}}"


async def test_the_models_request_has_the_screenshots_pixels(lab, shop, alice):
    model = lab.root / "model"
    shop.forge.add_issue("The cart is empty", "", "owner")
    link = attach(shop.forge, 1, "image.png", draw_png())
    attach(shop.forge, 1, "server.log", b"KeyError: coupon\n")
    shop.forge.edit_issue(1, "owner", body=f"![image]({link})\n\n<script> tags in a name are run")
    write(model / "issue-1", f"{SHOW} RESUME")
    shop.configure('preset = "claude"')
    options = [*read_options("claude"), *list_options(lab, "CLAUDE_CODE_OAUTH_TOKEN")]
    with shop.shell.up(*options, *shop.options):
        allow_steps(shop.shell, shop.base)
        night = Night(alice, await accept_chat(alice), shop.base)
        await alice.say(night.room, "!issue 1")
        await night.wait_for((model / "listed.held").exists, "the list of uploads")
        (output,) = shop.base.glob("clones/*/issue-1")
        shown = output.read_text()
        picture, log = re.findall(r"^\|   (/\S+)$", shown, re.MULTILINE)
        reads = [call("Read", file_path=path) for path in (log, picture)]
        write(model / "issue-1", " NEXT ".join([SHOW, *reads]) + " THEN{{I see it.}} RESUME")
        lab.release("listed")
        await read_post(night, "I see it.")

    assert "|   <script> tags in a name are run" in shown
    assert not picture.startswith(str(output.parent))
    assert log.endswith("/server.log")
    requests = map(json.loads, (model / "requests.jsonl").read_text().splitlines())
    pictures = {picture for request in requests for picture in request.get("pictures", ())}
    assert pictures == {base64.b64encode(draw_png()).decode()}
