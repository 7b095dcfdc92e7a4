"""Report Corral's systemd units that have failed or are in a restart loop.

The services cannot detect this: after a failed rotation they stay healthy on the old secret.
"""

import subprocess
from collections.abc import Mapping
from typing import Final

from corral.overview.lines import Line
from corral.overview.restart_loops import find_looping

OURS: Final = ("corral-*", "cowboy-*", "redis-cowboy.*", "tamq-*", "a2a-bridge*", "a2a-gateway*")
LIST: Final = ("systemctl", "list-units", "--state=failed,auto-restart", "--plain", "--no-legend")
RESTARTING: Final = "exited, and is waiting to restart"
MEANINGS: Final = {
    "cowboy-rotate.service": "a secret is malformed or missing: the previous ones still apply, "
    "and Redis would not start after a boot",
    "cowboy-rotate.path": "replaced secrets are not applied",
}


def check_units(variables: Mapping[str, str], within_s: float) -> list[Line]:
    """Return a line for each unhealthy unit, or one line if all are healthy. Blocks."""
    try:
        listed = subprocess.check_output(
            [*LIST, *OURS], env=variables, stderr=subprocess.DEVNULL, text=True, timeout=within_s
        )
        looping = find_looping(OURS, variables, within_s)
    except OSError, subprocess.SubprocessError:
        text = "could not be checked: systemctl is not responding"
        return [Line("systemd", "units", "bad", text, "systemctl --failed", "units_unchecked")]
    lines = [_format_unit(row) for row in listed.splitlines() if row.split()[0] not in looping]
    for unit in looping:
        hint = f"see 'journalctl -eu {unit}'"
        lines.append(
            Line("systemd", unit, "bad", "keeps failing and restarting", hint, "restart_loop")
        )
    return lines or [Line("systemd", "units", "ok", "none has failed")]


def _format_unit(row: str) -> Line:
    unit, _, state, *_ = row.split()
    hint = f"see 'journalctl -eu {unit}'"
    if state != "failed":
        return Line("systemd", unit, "bad", RESTARTING, hint, "unit_restarting")
    text = f"failed: {MEANINGS[unit]}" if unit in MEANINGS else "failed"
    return Line(
        "systemd", unit, "bad", text, f"{hint}; then 'systemctl restart {unit}'", "unit_failed"
    )
