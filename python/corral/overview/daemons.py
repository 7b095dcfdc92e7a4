"""Read the faults of a NixOS host's cowboy daemons from their systemd status lines.

The sandbox of `corral check-host` may not open their control sockets.
"""

import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Final

from corral.core.diagnosis.health import STATUS_FAULT_MARK
from corral.overview.lines import Line

SHOW: Final = ("systemctl", "show", "--property=Id,LoadState,ActiveState,StatusText")


def check_daemons(variables: Mapping[str, str], within_s: float) -> list[Line]:
    """Return a line for each fault. Blocks."""
    folder = variables.get("COWBOY_CONFIG_DIR")
    files = sorted(Path(folder).glob("*/sources.json")) if folder else []
    lines: list[Line] = []
    for file in files:
        agent = file.parent.name
        argv = [*SHOW, f"cowboy-{agent}.service"]
        try:
            shown = subprocess.check_output(
                argv, env=variables, stderr=subprocess.DEVNULL, timeout=within_s
            ).decode(errors="replace")
        except OSError, subprocess.SubprocessError:
            break  # the check of the units reports it
        unit = dict(row.split("=", 1) for row in shown.splitlines() if "=" in row)
        lines += _list_faults(agent, unit)
    return lines


def _list_faults(agent: str, unit: Mapping[str, str]) -> Iterator[Line]:
    if unit.get("LoadState") == "loaded" and unit.get("ActiveState") == "inactive":
        text = "its cowboy daemon is stopped"
        hint = f"systemctl start {unit['Id']}"
        yield Line("cowboy", f"agent {agent}", "bad", text, hint, "daemon_unreachable")
    for fault in unit.get("StatusText", "").split(STATUS_FAULT_MARK)[1:]:
        check, _, text = fault.partition(": ")
        hint = "run corral doctor"
        yield Line("cowboy", f"agent {agent}: {check}", "bad", text, hint, "daemon_fault")
