"""Talk to exec and ACP agents through a real Redis, daemon and runner."""

import base64
import json
import subprocess
import sys
import uuid
from pathlib import Path

from corral.local.stack.cowboy import RUNNER
from corral.runner.sandbox.confinement import SandboxPlan
from tests.contract.kit import AGENT, PAIRS, House

PATIENCE_S = 90
SCRIPTED_AGENT = Path(__file__).parents[1] / "harness/agents/acp_scripted.py"  # slow to import


def scripted(state, **settings):
    """The runner settings of the scripted ACP agent."""
    command = [sys.executable, "-I", str(SCRIPTED_AGENT), str(state)]
    return {"kind": "acp", "command": command, **settings}


def house_with(runner, arms=None, **settings):
    """A deployment whose only source, `a2a`, has this runner."""
    source = {"runner": runner, "on_interrupt": "notify", **settings}
    return House(PAIRS[0], only=("a2a",), changes={"a2a": source}, arms=arms)


def confine_runner(house, home, **paths):
    """Give the runner a sandbox, before it starts."""
    plan = SandboxPlan(home=Path(home), user_home=Path.home(), **paths)
    service = house.deployment.supervisor.services[RUNNER]
    plain = service.command
    service.command = lambda start: [*plain(start), f"--sandbox={plan.format_json()}"]


async def replace_runner(house, runner):
    """Restart the runner with other settings."""
    file = house.deployment.topology.config_dir / AGENT / "sources.json"
    config = json.loads(file.read_text())
    config["sources"]["a2a"]["runner"] = runner
    file.write_text(json.dumps(config))
    await house.stop(RUNNER)
    await house.start(RUNNER)


def git(directory, *arguments):
    identity = ("-c", "user.name=Ann", "-c", "user.email=ann@example.org")
    command = ["git", "-C", directory, *identity, *arguments]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


def create_repository(directory, **files):
    """Commit the files, with `.md` added to their names, and return the project's settings."""
    directory.mkdir(exist_ok=True)
    git(directory, "init", "--initial-branch=main")
    for name, text in files.items():
        (directory / f"{name}.md").write_text(text)
    git(directory, "add", ".")
    git(directory, "commit", "--message=Start")
    return {"path": str(directory)}


def lines(path):
    return path.read_text().splitlines() if path.exists() else []


def files_of(reply):
    items = json.loads(reply.fields.get(b"corral_attachments", b"[]"))
    return {item["name"]: base64.b64decode(item["base64"]) for item in items}


class AgentChannel:
    """A new channel, in which ann writes unless another sender is given."""

    def __init__(self, house, source="a2a", **chat):
        self.fields = {"corral_chat": json.dumps(chat)} if chat else {}
        self.house, self.source, self.channel = house, source, uuid.uuid4().hex

    async def send(self, text, sender="ann", **fields):
        return await self.house.send(
            self.source, text, sender=sender, channel=self.channel, **self.fields | fields
        )

    async def entries(self, entry, *slots):
        """Wait for outbox entries about `entry` in one of the slots."""

        async def found():
            about = (await self.house.by_entry(self.source)).get(entry, [])
            return [one for one in about if one.slot in slots]

        return await self.house.until_async(found, f"{slots} for {entry}", PATIENCE_S)

    async def reply(self, entry):
        (only,) = await self.entries(entry, "reply", "notice")
        return only

    async def say(self, text, **fields):
        return await self.reply(await self.send(text, **fields))

    async def answer(self, question, text, **fields):
        assert question.outcome == "input_required", question
        return await self.say(text, corral_approval=question.fields[b"corral_approval"], **fields)

    async def late(self, count=0):
        """Wait for at least `count` late entries in the channel, and return them all."""

        async def found():
            entries = await self.house.outbox(self.source)
            channel = self.channel.encode()
            late = [e for e in entries if e.slot == "late" and e.fields[b"channel"] == channel]
            return [late] if len(late) >= count else None

        return (await self.house.until_async(found, f"{count} late entries", PATIENCE_S))[0]

    async def output(self, answer):
        """The output tails that the operator sees for an outbox entry's turn."""
        found = await self.house.ask("find", id=answer.turn_id)
        return found["sources"][0]["turns"][0].get("output")
