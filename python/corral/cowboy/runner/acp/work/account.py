"""One conversation's account of its agent's work. Every rule that asks "is it busy?" reads this."""

import math
from collections.abc import Mapping
from typing import Any

from corral.core.clock import mono_s
from corral.cowboy.runner.acp.request_processes import RequestProcesses
from corral.cowboy.runner.supervision.processes import Key


class WorkAccount:
    """Commands count as of the last `scan`. Times are on the monotonic clock."""

    def __init__(self) -> None:
        self.processes = RequestProcesses()
        self.leaders: set[Key] = set()  # commands that no other command has started
        self._commands_until_s = 0.0  # infinite while commands run, and then the end of the grace
        self._own_calls: set[str] = set()  # open tool calls that belong to no prompt

    @property
    def has_own_calls(self) -> bool:
        return bool(self._own_calls)

    @property
    def is_working(self) -> bool:
        """Whether work runs, or has just ended, so that the agent may still react to it."""
        return self.has_own_calls or mono_s() < self._commands_until_s

    @property
    def may_change_files(self) -> bool:
        return self.has_own_calls or self._commands_until_s == math.inf

    def update_own_call(self, update: Mapping[str, Any]) -> None:
        """Apply a `session/update` that belongs to no prompt."""
        call_id = str(update.get("toolCallId"))
        if update.get("status") in ("completed", "failed"):
            self._own_calls.discard(call_id)
        elif update.get("sessionUpdate") == "tool_call":
            self._own_calls.add(call_id)

    def end_prompt(self) -> None:
        self._own_calls.clear()
        self.scan(0.0)

    def scan(self, grace_s: float) -> None:
        """Look for commands. Once none is left, count them as running for `grace_s` at most."""
        try:
            commands = self.processes.read_commands()
        except OSError:
            return
        self.leaders = {one.key for one in commands.values() if one.ppid not in commands}
        if commands:
            self._commands_until_s = math.inf
        else:
            self._commands_until_s = min(self._commands_until_s, mono_s() + grace_s)
