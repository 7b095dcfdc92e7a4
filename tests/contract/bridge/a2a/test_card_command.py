"""`a2a-bridge card AGENT`, as an operator runs it."""

import json
import os
import sys

from corral.local.stack.topology import base_environment
from tests.contract.bridge.a2a.kit import serve_agent
from tests.harness.commands import run_command

MINIMAL = {
    "homeserver_url": "http://127.0.0.1:1",
    "server_name": "example.org",
    "as_token": "made-up-as-token-0123456789abcdef",
    "hs_token": "made-up-hs-token-0123456789abcdef",
    "database": "postgresql://nobody@localhost/none",
}


async def run_card_command(folder, url, *words):
    config = folder / "bridge.json"
    config.write_text(json.dumps(MINIMAL | {"agents": {"scout": {"url": url}}}))
    argv = (sys.executable, "-P", "-m", "corral.bridge.main", "card", *words)
    ended = await run_command(*argv, env=base_environment() | {"BRIDGE_CONFIG": os.fspath(config)})
    return ended.status, ended.out, ended.err


async def test_good_card_and_agents_that_are_not_there(tmp_path):
    async with serve_agent(tmp_path, card_version="0.3") as (_, url):
        status, out, err = await run_card_command(tmp_path, url, "scout", "--json")
        assert (status, err) == (0, "")
        assert json.loads(out) | {"findings": []} == {
            "agent": "scout", "healthy": True, "name": "scripted", "protocol": "0.3",
            "endpoint": "http://localhost/rpc", "idempotent_for_s": None, "findings": [],
        }  # fmt: skip
        assert (await run_card_command(tmp_path, url, "nobody"))[0] == 64
    status, out, _ = await run_card_command(tmp_path, url, "scout")
    assert status == 1
    assert "[a2a_connect]" in out
