"""One person's command writes without end to a real disk of 400 MiB, which has all the stores."""

import asyncio
import contextlib
import json
import os
from pathlib import Path

import pytest

from corral.local.servers import synapse
from corral.runner.runs import writing_work
from tests.agents.test_homes import NAMES, open_rooms
from tests.agents.test_private_home import run_script
from tests.agents.test_sandbox import NOBODY, open_shell
from tests.harness.agents.lab import ENVIRONMENT, AgentLab
from tests.harness.bridge.homeserver import ready_to_start

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
MOUNTS = {
    "tmpfs": "mount -n -t tmpfs -o size=400m small disk",
    "ext4": "/sbin/mkfs.ext4 -q image 400m; mount -n -o loop image disk",
}
# `yes` alone exits at a full disk, and can get there between two of the runner's readings.
WRITER = "while true; do yes; done 2>/dev/null"


@pytest.mark.parametrize("kind", MOUNTS)
async def test_a_second_person_is_answered_and_the_first_can_tidy_up(kind, blockbuster):
    blockbuster.deactivate()
    ready_to_start()
    async with contextlib.AsyncExitStack() as stack:
        lab = stack.enter_context(AgentLab(share=[synapse.find_python().parents[1]]))
        shell = open_shell(lab)
        run_script(lab, f"cd {lab.home}; mkdir disk; {MOUNTS[kind]}; chown {NOBODY} disk", user=())
        base = lab.home / "disk/up"
        allowed = json.dumps([f"@{name}:corral.test" for name in NAMES])
        options = ["--bridge", "--preset=claude", "--isolate", "--permissions=allow"]
        options += [f"--bridge-setting=allowed_senders={allowed}"]
        options += [f"--env={name}" for name in ENVIRONMENT]
        with shell.up(f"--dir={base}", *options) as process:
            from_outside = Path(f"/proc/{process.pid}/root{base}")
            rooms = await open_rooms(lab, from_outside, stack)
            bob = rooms["bob"]
            await asyncio.gather(
                bob.say("RUN{{" + WRITER + " >log}}", "filling the disk"),
                rooms["eve"].tell("during"),
            )
            assert await rooms["eve"].tell("after") == "during,after"
            await bob.say("RUN{{rm -v log}} THEN{{tidied}}", "tidied")
            assert "removed 'log'" in lab.tool_results()[-1]

            job = json.dumps({"command": f"sleep 3; {WRITER} >/tmp/log", "run_in_background": True})
            await bob.say(f"CALL{{{{Bash {job} }}}} THEN{{{{started}}}}", "started")
            await bob.sees("(?s)background work was stopped.*filling the disk")
            assert await rooms["eve"].tell("last") == "during,after,last"
            assert "filling the disk" in shell.run("doctor", f"--dir={base}", status=1).stdout
            await bob.say("SAY{{understood}}", "^understood")
            assert writing_work.NOTE in lab.read_notes("SAY{{understood}}")
            assert process.poll() is None
