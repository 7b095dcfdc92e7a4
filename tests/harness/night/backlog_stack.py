"""The deployment for issue tasks: a sandboxed stub agent that runs each line `sh …` of a prompt."""

from tests.harness.chain.stack import SETTINGS
from tests.harness.night.pull_stack import WRITERS, PullStack
from tests.unit.runner.turns.conftest import STUB

PROCESSES = 3


class BacklogStack(PullStack):
    constants = ()  # the runner polls at its real pace

    def __init__(self):
        super().__init__(1)

    def _configure_agent(self):
        return super()._configure_agent() | {"command": STUB}

    def _edit(self, sources):
        super()._edit(sources)
        self.runner["processes_max"] = PROCESSES

    async def _enter(self):
        await super()._enter()
        rates = {"sender_rate_per_min": 0, "room_rate_per_min": 0, "placeholder_after_s": 2}
        await self.restart_bridge(**(SETTINGS | rates), order="conversation")

    def compose_command(self, tasks, script):
        """Add that many issues, and return the `!issue` whose tasks run this shell script."""
        numbers = [self.forge.add_issue("Work", "It is needed.", WRITERS[0]) for _ in range(tasks)]
        return f"!issue {' '.join(map(str, numbers))}: Work.\nsh {script}"
