"""A file from a direct chat crosses the bridge, the gateway and Redis, and reaches a program."""

import hashlib
import shutil

import pytest

from corral.local.stack.bridge import Options
from corral.local.stack.own_agent import OwnAgent
from corral.local.stack.topology import passable_base
from tests.harness.bridge.homeserver import OPEN_REGISTRATION, ready_to_start
from tests.harness.bridge.nio_person import NioPerson, shown
from tests.harness.bridge.warm_stack import WarmStack

RUNNER = {
    "kind": "exec",
    "command": ["/bin/sh", "-c", 'cd "$CORRAL_ATTACHMENTS_DIR" && sha256sum *'],
}


@pytest.mark.timeout(600)
async def test_a_file_of_the_default_size_limit_reaches_the_runner(request, rng):
    ready_to_start()
    folder = passable_base("file-")
    request.addfinalizer(lambda: shutil.rmtree(folder, ignore_errors=True))
    options = Options(
        folder / "s",
        agents={},
        gateway=True,
        own=OwnAgent(RUNNER, str(folder)),
        synapse_settings=OPEN_REGISTRATION,
    )
    async with WarmStack(options) as stack:
        await stack.start()
        data = rng.randbytes(stack.settings.attachment_max_bytes)
        async with NioPerson(stack.homeserver.url, "alice") as alice:
            room = await alice.room(stack.ghost)
            uri = await alice.upload(data, "application/pdf")
            await alice.say(room, "check this", msgtype="m.file", filename="report.pdf", url=uri)
            answer = await alice.sees(room, stack.ghost, hashlib.sha256(data).hexdigest())
    assert shown(answer)["body"].endswith("report.pdf")
