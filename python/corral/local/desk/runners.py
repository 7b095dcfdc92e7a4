"""Find a running deployment's agents, and send requests to their runners."""

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from corral import programs
from corral.core import control_socket
from corral.core.errors import CorralError, UnavailableError, UsageError
from corral.core.settings import load
from corral.cowboy.settings import CowboySettings
from corral.local.locating import lookup
from corral.local.stack.topology import CHAT_SOURCE

TIMEOUT_S: Final = 30.0


@dataclass(frozen=True)
class Runner:
    agent: str
    socket: Path
    deployment: Path

    def ask(self, op: str, **fields: object) -> dict[str, Any]:
        """Raises `UnavailableError` while the runner is down, or the runner's own error."""
        try:
            return control_socket.ask(self.socket, {"op": op, **fields}, TIMEOUT_S)
        except UnavailableError as error:
            hint = "try again; after an upgrade, restart the deployment first"
            raise UnavailableError(f"{self.agent} does not respond", hint=hint) from error


def find_runners(chosen: Path | None, agent: str | None) -> list[Runner]:
    """Return the ACP agents, or the named one. This process gets the deployment's settings."""
    if "CORRAL_AGENT" in os.environ:
        raise UsageError("only the deployment's owner can run this, in their own shell")
    directory = lookup.find_deployment(chosen, lookup.Purpose.HAND_OFF)
    if lookup.is_stopped(directory):
        raise lookup.explain_stopped(directory)
    variables = programs.build_variables([directory], os.environ.get("PATH", os.defpath))
    os.environ.update(variables)
    settings = load(CowboySettings)
    files = settings.config_dir.glob("*/sources.json") if "COWBOY_CONFIG_DIR" in variables else ()
    runners = []
    for name in sorted(file.parent.name for file in files):
        source = settings.load_sources(name).sources.get(CHAT_SOURCE)
        if agent in (None, name) and source and source.runner.kind == "acp":
            runners.append(Runner(name, settings.desk_socket(name), directory))
    if not runners:
        named = f" named {agent!r}" if agent else ""
        hint = "a hand-off needs --preset claude or --preset codex, on this machine"
        raise UsageError(f"this deployment has no Claude or Codex agent{named}", hint=hint)
    return runners


def ask_each(
    runners: list[Runner], op: str, **fields: object
) -> tuple[dict[Runner, dict[str, Any]], list[CorralError]]:
    """Return the responses, and the refusals."""
    responses = {}
    refusals = []
    for runner in runners:
        try:
            responses[runner] = runner.ask(op, **fields)
        except CorralError as error:
            refusals.append(error)
    return responses, refusals
