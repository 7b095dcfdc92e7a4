"""`!drop` deletes a clone only once an encrypted room has its patch, whatever is killed."""

import json
import sys
import uuid

import pytest
import pytest_asyncio
from nio.crypto.attachments import decrypt_attachment

from corral.bridge import crashpoints
from corral.local.servers.redis import write_private
from corral.local.servers.wait import until_async
from corral.local.stack.bridge import BRIDGE
from corral.local.stack.cowboy import RUNNER
from corral.runner.crashpoints import REMOVING
from tests.crash.test_chain_acp import GHOST, Room
from tests.harness.agents import acp_scripted
from tests.harness.bridge.encrypted_stack import encryption_on
from tests.harness.bridge.homeserver import ready_to_start
from tests.harness.bridge.nio_person import NioPerson, ok
from tests.harness.chain.stack import PATIENCE_S
from tests.harness.night.pull_stack import PROJECT, WRITERS, PullStack

pytestmark = pytest.mark.asyncio(loop_scope="module")
BEFORE_DELETION = [
    crashpoints.DROP_BEGIN_WRITTEN,
    crashpoints.DROP_BEGUN,
    crashpoints.DROP_UPLOADED,
    crashpoints.DROP_POSTED,
    crashpoints.DROP_SENT,
]


class DropStack(PullStack):
    def _configure_agent(self):
        command = [sys.executable, "-P", acp_scripted.__file__, str(self.model_folder)]
        return super()._configure_agent() | {"command": command}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def chain():
    ready_to_start()
    async with DropStack(1) as made:
        write_private(made.bridge.key_file, uuid.uuid4().hex)
        service = made.supervisor(BRIDGE).services[BRIDGE]
        service.environment = {**service.environment, **made.bridge.environment()}
        file = made.bridge.config_file
        file.write_text(json.dumps(json.loads(file.read_text()) | {"encryption": True}))
        await made.restart_bridge()
        yield made


@pytest_asyncio.fixture(loop_scope="module")
async def room(chain, tmp_path):
    async with NioPerson(chain.person.url, "ann", tmp_path) as person:
        yield Room(person, await person.room(GHOST, initial_state=encryption_on()))


def list_clones(chain):
    entries = chain.base.glob(f"**/checkouts-*/*/{PROJECT}-*-*-*-*-????????????")
    return {entry.resolve() for entry in entries if entry.is_dir()}


async def finish_task(chain, room):
    """Return a new issue's number, and the clone of its task, which has left a file there."""

    async def has_ended():
        ended = "SELECT summarised FROM bridge_issues WHERE number = $1"
        return await chain.pool.fetchval(ended, number)

    before = list_clones(chain)
    number = chain.forge.add_issue("Fix the cart", "It is empty.", WRITERS[0])
    await room.ask(f"!issue {number}")
    await until_async(has_ended, PATIENCE_S, "the task to end")
    (clone,) = list_clones(chain) - before
    (clone / "cart.txt").write_text("first\n")
    return number, clone


async def read_patches(room):
    patches = []
    for post in room.person.messages(room.id, GHOST):
        if file := post["content"].get("file"):
            body = ok(await room.person.client.download(file["url"])).body
            key = (file["key"]["k"], file["hashes"]["sha256"], file["iv"])
            patches.append(decrypt_attachment(body, *key).decode())
    return patches


async def test_the_room_gets_each_state_of_the_work_once_before_it_is_deleted(chain, room):
    number, clone = await finish_task(chain, room)
    await chain.arm(BRIDGE, f"{BEFORE_DELETION[0]}:1")
    await room.ask(f"!drop {number}")
    await chain.killed(BRIDGE)
    for point in BEFORE_DELETION[1:]:
        await chain.start(BRIDGE, f"{point}:1")
        await chain.killed(BRIDGE)
        assert (clone / "cart.txt").exists()

    (clone / "cart.txt").write_text("other\n")
    await chain.arm(RUNNER, f"{REMOVING}:1")
    await chain.start(BRIDGE, f"{crashpoints.DROP_FINISHED}:1")
    await chain.killed(RUNNER)
    await chain.start(RUNNER)
    await chain.killed(BRIDGE)
    await chain.start(BRIDGE)
    await room.final(f"Issue {number}: dropped.")
    first, second = await read_patches(room)
    assert (first.splitlines()[-1], second.splitlines()[-1]) == ("+first", "+other")
    assert not clone.exists()
    assert not list(chain.base.glob("**/cart.txt"))


async def test_what_no_patch_can_have_is_deleted_only_after_a_question(chain, room):
    number, clone = await finish_task(chain, room)
    (clone / "logo.bin").write_bytes(b"\0")
    await room.ask(f"!drop {number} anyway")
    await room.final(f"Then send `!drop {number} anyway`")
    await room.sees("the changes to `logo.bin`")
    assert clone.exists()

    await chain.arm(BRIDGE, f"{crashpoints.DROP_DELETED}:1")
    await room.ask(f"!drop {number} anyway")
    await chain.killed(BRIDGE)
    await chain.start(BRIDGE)
    await room.final(f"Issue {number}: dropped.")
    assert len(await read_patches(room)) == 1
    assert not clone.exists()
