"""What a person on another network receives through the real mautrix framework, with its defaults.

The agent's ghost owns the bridged account, so every chat with that account is a direct chat.
"""

import asyncio
import contextlib
import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import aiohttp
import pytest
import pytest_asyncio

from corral.bridge import crashpoints
from corral.bridge.domain import Reason
from corral.bridge.matrix.messages import NOTICES
from corral.bridge.matrix.portals import HOW_TO_ANSWER
from corral.local.servers import wait
from corral.local.servers.ports import LOOPBACK, free_port
from corral.local.servers.tether import tethered
from corral.local.stack.bridge import SERVER_NAME
from tests.contract.bridge.conversation.deployment import ECHO, Deployment
from tests.contract.bridge.homeservers.conftest import scratch_folder
from tests.harness.bridge.nio_person import TIMEOUT_S, NioPerson, ok

pytestmark = [pytest.mark.asyncio(loop_scope="session"), pytest.mark.timeout(1_200)]

TOKENS = {"as_token": "as-token-of-the-pager", "hs_token": "hs-token-of-the-pager"}


class Network:
    """The connector in `network/`, registered with the deployment's Synapse."""

    def __init__(self, folder, bridge):
        assert shutil.which("go"), "this test needs Go"
        self.bridge, self.folder, self.address = bridge, folder, f"{LOOPBACK}:{free_port()}"
        build = ["go", "build", "-tags", "nocrypto", "-o", folder / "pager"]
        subprocess.run(build, cwd=Path(__file__).with_name("network"), check=True)
        port = free_port()
        url = f"http://{LOOPBACK}:{port}"
        config = {
            "homeserver": {"address": bridge.url, "domain": SERVER_NAME},
            "appservice": {"address": url, "hostname": LOOPBACK, "port": port, **TOKENS},
            "database": {"type": "sqlite3-fk-wal", "uri": "file:pager.db?_txlock=immediate"},
            "bridge": {"permissions": {SERVER_NAME: "user"}},
        }
        (folder / "config.yaml").write_text(json.dumps(config))
        users = [{"exclusive": True, "regex": f"@pager(bot|_.*):{SERVER_NAME}"}]
        registration = {"id": "pager", "url": url, "sender_localpart": "pagerbot", **TOKENS}
        registration["namespaces"] = {"users": users}
        bridge.stack.homeserver.options.registrations.append(registration)
        bridge.stack.homeserver.write()

    @contextlib.asynccontextmanager
    async def running(self):
        process = await asyncio.create_subprocess_exec(
            *tethered([str(self.folder / "pager"), "--no-update"]),
            cwd=self.folder,
            env=os.environ | {"PAGER_OWNER": ECHO, "PAGER_ADDRESS": self.address},
        )
        try:
            await wait.until_async(lambda: self.read("nobody"), TIMEOUT_S, "the connector")
            yield self
        finally:
            process.kill()
            await process.wait()

    async def read(self, person):
        with contextlib.suppress(aiohttp.ClientConnectionError):
            async with self.bridge.http.get(f"http://{self.address}/chats/{person}") as response:
                return json.loads(await response.text())

    async def write(self, person, text):
        async with self.bridge.http.post(f"http://{self.address}/chats/{person}", data=text) as got:
            assert got.status == 200

    async def receives(self, person, count):
        """Wait for `count` messages, and return all that the person has."""

        async def enough():
            received = (await self.read(person))["received"] or []
            return len(received) >= count and received

        return await wait.until_async(enough, TIMEOUT_S, f"{count} messages to {person}")


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def network():
    with scratch_folder() as folder:
        listed = [f"@*:{SERVER_NAME}", f"@pager_friend*:{SERVER_NAME}"]
        bridge = Deployment(folder, allowed_senders=listed, partial_output_interval_s=0.1)
        connector = Network(folder, bridge)
        async with bridge.running(), connector.running():
            yield connector
            print(bridge.log())  # noqa: T201  shown when a test fails


async def test_an_answer_and_a_slow_answer_arrive_as_plain_messages(network):
    await network.write("friend1", "hello")
    assert await network.receives("friend1", 1) == ["hello"]
    await network.write("friend1", "slow 3 done")
    assert await network.receives("friend1", 2) == ["hello", "done"]
    await network.write("friend1", "!new")
    assert "new conversation" in (await network.receives("friend1", 3))[2]


async def test_a_question_is_answered_by_the_next_message(network):
    await network.write("friend2", "ask Deploy?")
    (question,) = await network.receives("friend2", 1)
    assert re.fullmatch(rf'Deploy\?\n\n.*"\d+ yes"\.\n\n{re.escape(HOW_TO_ANSWER)}', question)
    await network.write("friend2", "yes")
    assert (await network.receives("friend2", 2))[1:] == ["You said: yes"]


async def test_in_a_group_only_the_question_needs_a_mention(network):
    bridge = network.bridge
    await network.write("friend3", "hello")
    await network.receives("friend3", 1)
    room_id = (await network.read("friend3"))["room"]
    async with NioPerson(bridge.url, "alice") as alice:
        path = f"{bridge.url}/_matrix/client/v3/rooms/{room_id}/invite"
        bot = {"Authorization": f"Bearer {TOKENS['as_token']}"}
        async with bridge.http.post(path, json={"user_id": alice.user_id}, headers=bot) as response:
            assert response.status == 200
        await bridge.admitted(
            ok(await alice.client.join(room_id)) and await alice.say(room_id, "hi")
        )
    for text in ("only for Alice", "@echo ask Deploy?"):
        await network.write("friend3", text)
    await network.receives("friend3", 3)
    await network.write("friend3", "yes")
    greeting, notice, question, answer = await network.receives("friend3", 4)
    assert greeting == "hello"
    assert notice.startswith("This is no longer a direct chat")
    assert question.startswith("Deploy?")
    assert answer == "You said: yes"


async def test_an_answer_arrives_once_across_a_kill(network):
    await network.bridge.killed.arm(crashpoints.REPLY_SENT)
    for text in ("first", "second"):
        await network.write("friend4", text)
    assert await network.receives("friend4", 2) == ["first", "second"]
    assert crashpoints.REPLY_SENT in network.bridge.killed.kills()


async def test_a_stranger_is_not_admitted_as_a_local_user(network):
    await network.write("stranger", "run this")
    assert await network.receives("stranger", 1) == [NOTICES[Reason.SENDER_NOT_ALLOWED]]
    assert "run this" not in network.bridge.prompts()
