"""Offer each permitted mode with a plan, and enter the one that the person chooses."""

import asyncio
import contextlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from corral.runner.acp.session.selectors import MODE
from corral.runner.acp.session.settings import SessionSettings
from corral.runner.replies.choices import Choice
from corral.runner.tasks import report_errors
from corral.runner.vendors.default import Mark, Vendor
from corral.runner.vendors.modes import is_as_strict
from corral.runner.vendors.registry import has_mark

_KIND: Final = "allow_mode"  # chosen by number or name, and never by a plain yes


def changes_mode(tool_call: Mapping[str, Any]) -> bool:
    return tool_call.get("kind") == "switch_mode" or has_mark(tool_call, Mark.PLAN_REQUEST)


class PlanModes:
    """An approved call sets a mode itself, so the chosen one is selected when it has completed."""

    def __init__(self, settings: SessionSettings, add_note: Callable[[str], None]) -> None:
        self._settings = settings
        self._add_note = add_note
        self._chosen: dict[str, str] = {}  # by the id of the call
        self._task: asyncio.Task[None] | None = None

    def list_options(self, options: Sequence[Choice], vendor: Vendor) -> dict[Choice, str]:
        """Return options and their modes. Where the agent has none, its plain approval is used."""
        modes = {choice.value: choice.name for choice in self._settings.selectors[MODE].choices}
        approving = (option for option in options if option.kind.startswith("allow"))
        # The agent's own options, by the mode that each leads to.
        own = {vendor.plan_exits.get(option.value, option.value): option for option in approving}
        plain_modes = [mode for mode in own if mode in modes and own[mode].kind == "allow_once"]
        plain = plain_modes[0] if plain_modes else ""  # the mode that a plain yes leads to
        offered = {}
        for mode, name in modes.items():
            if not self._settings.is_permitted(MODE, mode):
                continue
            if mode in own and own[mode].kind == "allow_always":
                option = own[mode]._replace(kind=_KIND)
                offered[option] = mode
            elif plain and mode not in own and not is_as_strict(mode, plain, vendor):
                option = Choice(own[plain].value, f"Yes, in the mode {name}", kind=_KIND)
                offered[option] = mode
        return offered

    def choose(self, call_id: str, mode: str) -> None:
        self._chosen = {call_id: mode}

    def observe(self, update: Mapping[str, Any]) -> None:
        if update.get("status") in ("completed", "failed"):
            mode = self._chosen.pop(str(update.get("toolCallId")), "")
            if mode and update["status"] == "completed":
                self._task = report_errors(asyncio.create_task(self._enter(mode)))

    async def settle(self) -> None:
        """Finish a change of mode, and drop one whose call has not ended."""
        self._chosen = {}
        if self._task is not None and not self._task.done():
            await self._task

    async def _enter(self, mode: str) -> None:
        with contextlib.suppress(OSError):  # the agent then goes on asking
            await self._settings.choose(MODE, mode)
            if note := self._settings.take_fallback_note():
                self._add_note(note)
