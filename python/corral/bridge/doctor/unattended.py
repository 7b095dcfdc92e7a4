"""The doctor's checks of webhooks and budgets."""

from collections.abc import Mapping
from typing import Any, Final

from corral.bridge import service
from corral.bridge.diagnosis.faults import check_budgets
from corral.bridge.ledger.database import Target, connection, faults_named
from corral.bridge.ledger.spending.budgets import list_budgets
from corral.bridge.matrix.client import MatrixRooms
from corral.bridge.matrix.directory import RoomDirectory
from corral.bridge.settings import BridgeSettings
from corral.bridge.webhooks.deliveries import Result
from corral.bridge.webhooks.doctor import check_hook
from corral.bridge.webhooks.store import list_hooks
from corral.core.diagnosis.findings import Finding, ok, warning

RECENT_S: Final = 86_400.0
_SIGNATURE_HINT: Final = "check the sender's secret, and that `auth` matches the sender"
_HINTS: Final[Mapping[str, str]] = {
    Result.SIGNATURE_MISSING: _SIGNATURE_HINT,
    Result.SIGNATURE_WRONG: _SIGNATURE_HINT,
    Result.TIMESTAMP_STALE: "synchronise the clocks of this host and the sender",
    Result.TOO_LARGE: "raise body_max_bytes (4 MiB at most), or have the sender send less at once",
    Result.RATE_LIMITED: "raise rate_per_min and burst, then redeliver what the sender gave up",
}


async def check_unattended(settings: BridgeSettings, target: Target) -> list[Finding]:
    async with connection(target) as database:
        with faults_named():
            hooks = await list_hooks(database, settings.webhooks)
            budgets = await list_budgets(database, settings.budgets)
    findings = list(check_budgets(budgets))
    if hooks:
        async with service.open_rooms(settings) as client:
            findings += [await _check_hook(settings, client, row) for row in hooks]
    return findings


async def _check_hook(
    settings: BridgeSettings, client: MatrixRooms, row: Mapping[str, Any]
) -> Finding:
    name = row["name"]
    check = f"webhook {name}"
    if problem := await check_hook(settings, client, RoomDirectory(client), name):
        return problem
    if row["refusal"] and row["refused_age_s"] < RECENT_S:
        text = f"a request was refused {row['refused_age_s']:.0f} s ago: {row['refusal']}"
        hint = _HINTS.get(row["refusal"], "redeliver it, unless the sender has retried")
        return warning(check, "webhook_refused", text, hint)
    return ok(check, f"{row['accepted']} deliveries accepted in the last 24 hours")
