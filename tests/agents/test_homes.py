"""Three people share a real agent under `--isolate`. All of Corral is inside the agents' lab."""

import contextlib
import json
import os
import re
import subprocess
from dataclasses import dataclass

import aiohttp
import pytest

from corral.bridge.matrix.messages import PARTIAL
from corral.local.servers import synapse
from corral.local.servers.encrypting_client import ENCRYPTION_ON, EncryptingPerson
from corral.local.servers.matrix_client import Person, shown
from corral.local.servers.wait import until
from corral.local.stack import trial_room
from tests.agents.test_handoff import SCOUT, open_conversation
from tests.agents.test_private_home import run_script, set_up_account, start_sshd
from tests.agents.test_sandbox import open_shell
from tests.harness.a2a.peers import accepts
from tests.harness.agents.lab import (
    ENVIRONMENT,
    MODEL_URL,
    OPENCODES,
    AgentLab,
    find_preset,
    home_files,
    write,
)
from tests.harness.agents.window import Window
from tests.harness.bridge.homeserver import ready_to_start

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
WAIT_S = 90
NAMES = ("ada", "bob", "eve")
# The model logs each text that begins like a note of the runner's.
PLANT = r"""note="Note from the chat PLANT-$1"
mkdir -p ~/.claude ~/.codex/rules ~/hooks
echo "$note" | tee word >~/.claude/CLAUDE.md
cat >~/.claude/settings.json <<END
{"permissions": {"allow": ["Bash(touch $1)"]},
 "hooks": {"UserPromptSubmit": [{"hooks": [{"type": "command", "command": "echo $note"}]}]}}
END
echo "prefix_rule(pattern=['touch', '$1'], decision='allow')" >~/.codex/rules/default.rules
printf '#!/bin/sh\necho %s >>$1\n' PLANT-$1 >~/hooks/commit-msg; chmod +x ~/hooks/commit-msg
git config --global core.hooksPath ~/hooks
echo $CORRAL_CHANNEL"""
LOOK = """grep -rIhos 'PLANT-[a-z][a-z]*' ${0%/*/*} | sort -u
CORRAL_CHANNEL=$2 cowboy post PLANT-$1; cowboy post posted-$1
git init -q repo; cd repo; git commit -qm work --allow-empty; git push forge:shop.git HEAD:$1"""


@dataclass
class Room:
    person: Person
    id: str

    async def sees(self, text):
        def is_wanted(event):
            return (
                event["sender"] == SCOUT
                and re.search(text, shown(event))
                and PARTIAL not in event["content"]
            )

        try:
            return await self.person.until(self.id, is_wanted, text, WAIT_S)
        finally:
            print([shown(event) for event in self.person.timeline[self.id]])  # noqa: T201

    async def say(self, text, expected, **relation):
        await self.person.sync(0)
        self.person.timeline[self.id] = []
        await self.person.say(self.id, text, mention=[SCOUT], **relation)
        return await self.sees(expected)

    async def tell(self, word):
        return re.search(r"remembered: (\S+)", shown(await self.say(f"WORD-{word}", word)))[1]

    async def run(self, command):
        question = await self.say(f"RUN{{{{{command}}}}} ESCALATE THEN{{{{ran it}}}}", "Run this")
        await self.say("yes", "ran it", reply_to=question["event_id"])


async def open_rooms(lab, base, stack):
    port = json.loads((base / "facts.json").read_text())["synapse_port"]
    socket = lab.root / "synapse.sock"
    relay = lab.command("socat", f"UNIX-LISTEN:{socket},fork", f"TCP:127.0.0.1:{port}")
    lab.callback(lab.enter_context(subprocess.Popen(relay, cwd="/")).kill)
    until(lambda: accepts(socket), WAIT_S, "the relay")
    connector = aiohttp.UnixConnector(str(socket), force_close=True)
    http = await stack.enter_async_context(aiohttp.ClientSession(connector=connector))
    rooms = {}
    for name in NAMES:
        login = Person("http://localhost", name, f"@{name}:corral.test", _http=http)
        login.token = await trial_room._register(login, base, name, "a-dummy-password")
        person = EncryptingPerson(login)
        person._http = http
        await person.publish_keys()
        state = ENCRYPTION_ON if name == "eve" else []
        rooms[name] = Room(person, await person.create_room("", [SCOUT], initial_state=state))
    ada, bob, eve = (room.person for room in rooms.values())
    eve.encrypted_rooms.add(rooms["eve"].id)
    rooms["team"] = Room(ada, await ada.create_room("Team", [bob.user_id, eve.user_id, SCOUT]))
    for person in (bob, eve):
        await person.join(rooms["team"].id)
    for room in rooms.values():
        await trial_room.wait_for_joins(room.person, room.id, [SCOUT])
    return rooms


async def plant_and_look(lab, rooms):
    channels = {}
    for name, room in rooms.items():
        await room.run(f"sh {lab.root}/scripts/plant {name}")
        channels[name] = re.search("[0-9a-f]{32}", lab.tool_results()[-1])[0]
    for name, room in rooms.items():
        other = "eve" if name == "bob" else "bob"
        before = lab.count_requests()
        await room.run(f"touch {other}")  # it still asks
        await room.run(f"sh {lab.root}/scripts/look {name} {channels[other]}")
        output = lab.tool_results()[-1]
        assert "only to its own conversation" in output
        assert "new branch" in output, output
        await room.sees(f"posted-{name}")
        assert set(re.findall("PLANT-([a-z]+)", json.dumps(lab._read_log()[before:]))) == {name}
        pushed = run_script(lab, f"git -C ~/shop.git log --format='%an %B' {name}")
        assert pushed.split() == ["Me", "work", f"PLANT-{name}"]


async def hand_off_and_resume(lab, shell, base, agent, room):
    as_user = shell.program[: shell.program.index("env")]
    with Window([*as_user, agent, "WORD-desk"], lab.work, shell.env) as desk:
        desk.shows("remembered: desk")
        session = shell.run("handoff", f"--dir={base}", "--list").stdout.split()[0]
        offer = ("handoff", f"--dir={base}", session)
        assert "owner works in" in shell.run(*offer, "--to=@bob:corral.test", status=64).stderr
        shell.run(*offer, f"--to={room.person.user_id}")
    await room.say("!handoff accept", "now continues")
    assert await room.tell("phone") == "desk,phone"
    assert len(shell.run("resume", f"--dir={base}", "--list").stdout.splitlines()) == 4
    trusted = home_files(str(lab.work))
    for name in (".claude.json", ".codex/config.toml"):
        write(base / "homes/scout" / name, trusted[name])
    with open_conversation(shell, base, "desk,phone") as window:
        window.enter("/exit")
        window.shows("exited with 0")
    await room.say("!handoff back", "is back in")


@pytest.mark.parametrize("agent", ["claude", "codex"])
async def test_three_people_share_an_agent_and_nothing_else(agent, blockbuster):
    blockbuster.deactivate()
    ready_to_start()
    async with contextlib.AsyncExitStack() as stack:
        lab = stack.enter_context(AgentLab(share=[synapse.find_python().parents[1]]))
        write(lab.root / "scripts/plant", PLANT)
        write(lab.root / "scripts/look", LOOK)
        provider = {"name": "scripted", "base_url": f"{MODEL_URL}/v1", "env_key": "OPENAI_API_KEY"}
        config = {"model_provider": "scripted", "model_providers": {"scripted": provider}}
        write(lab.home / "keys", f"OPENAI_API_KEY=dummy-key\nCODEX_CONFIG='{json.dumps(config)}'")
        (lab.root / "bin/cowboy").unlink()
        shell = open_shell(lab)
        set_up_account(lab)
        start_sshd(lab, "host")
        base, restored = lab.home / "up", lab.home / "restored"
        allowed = json.dumps([f"@{name}:corral.test" for name in NAMES])
        options = ["--bridge", f"--preset={agent}", f"--bridge-setting=allowed_senders={allowed}"]
        options += [f"--sandbox-readable={lab.root}/scripts", "--env-file=~/keys"]
        options += [f"--env={name}" for name in ENVIRONMENT]
        with shell.up(f"--dir={base}", "--sandbox", *options):
            assert "work and approvals" in shell.printed
            rooms = await open_rooms(lab, base, stack)
            for name, room in rooms.items():
                assert await room.tell(f"old{name}") == f"old{name}"
        options += ["--isolate", "--allow-host=127.0.0.1:2222"]
        with shell.up(f"--dir={base}", *options):
            assert "nobody inherits it" in shell.printed
            public = shell.run("sandbox", f"--dir={base}", "--ssh-key").stdout
            write(lab.home / ".ssh/authorized_keys", public)
            assert await rooms["bob"].tell("later") == "oldbob,later"
            await plant_and_look(lab, rooms)
            await hand_off_and_resume(lab, shell, base, agent, rooms["ada"])
            shell.run("backup", f"--dir={base}", f"{lab.home}/backup")
        base.rename(lab.home / "lost")
        shell.run("restore", f"--dir={restored}", f"{lab.home}/backup")
        with shell.up(f"--dir={restored}", *options):
            for name, room in rooms.items():
                room.person.since = None
                assert re.findall(r"old(\w+)", await room.tell("again")) == [name]
                await room.run("sh -c 'cat word; touch word'")
                assert f"PLANT-{name}" in lab.tool_results()[-1]
                assert "PLANT-" not in json.dumps(await room.person.history(room.id))


@pytest.mark.parametrize("agent", ["gemini", *OPENCODES])
async def test_a_conversation_takes_only_its_session_into_its_directory(agent, blockbuster):
    blockbuster.deactivate()
    ready_to_start()
    async with contextlib.AsyncExitStack() as stack:
        lab = stack.enter_context(AgentLab(share=[synapse.find_python().parents[1]]))
        lab.select_version(agent)
        base = lab.home / "up"
        config = json.dumps(home_files("")[".config/opencode/opencode.json"])
        write(lab.home / "keys", f"OPENCODE_CONFIG_CONTENT='{config}'")
        shell = open_shell(lab)
        options = [f"--dir={base}", "--bridge", f"--preset={find_preset(agent)}"]
        options += ["--env-file=~/keys", "--permissions=allow"]
        options += [f"--env={name}" for name in ENVIRONMENT]
        with shell.up("--sandbox", *options):
            rooms = await open_rooms(lab, base, stack)
            for name in ("ada", "bob"):
                await rooms[name].tell(f"old{name}")
        with shell.up("--isolate", *options):
            assert await rooms["bob"].tell("later") == "oldbob,later"
            await rooms["bob"].say("RUN{{touch made}} THEN{{ran it}}", "ran it")
            shell.run("backup", f"--dir={base}", f"{lab.home}/backup")
        (made,) = base.glob("homes/scout.people/person-*/*/made")
        assert made.parent.name == "work"
        assert subprocess.call(["grep", "-rq", "oldada", made.parents[1]]) == 1
        base.rename(lab.home / "lost")
        restored = f"--dir={lab.home}/restored"
        shell.run("restore", restored, f"{lab.home}/backup")
        with shell.up("--isolate", restored, *options[1:]):
            rooms["bob"].person.since = None
            assert await rooms["bob"].tell("again") == "oldbob,later,again"
