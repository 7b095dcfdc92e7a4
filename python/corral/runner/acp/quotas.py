"""Find a used-up window in ACP's `quota/status_update`, or in the data of an error. No I/O."""

from datetime import datetime
from typing import NamedTuple

from corral.core.shapes import as_list, as_object
from corral.runner.vendors.registry import VENDORS

STATUS_UPDATE = "quota/status_update"


class Window(NamedTuple):
    resets_at_s: float
    name: str


def read_window(meter: object) -> Window | None:
    """Read a meter, or an error's data. A spend limit is no window, even if it has a reset."""
    fields = as_object(meter)
    name = str(fields.get("meterId") or "")
    if any(name in vendor.spend_meters for vendor in VENDORS):
        return None
    try:
        reset = datetime.fromisoformat(str(fields.get("resetsAt")).upper())
    except ValueError:
        return None
    return Window(reset.timestamp(), name) if reset.tzinfo else None


def find_used_window(status: object, pool_id: object, now: datetime) -> Window | None:
    """Return the window that blocks this pool, or else the pool that is free first.

    A pool is free once all its windows are. Nothing says which pools apply to the model in use.
    """
    blocking: dict[str, Window] = {}
    for pool in map(as_object, as_list(as_object(status).get("pools"))):
        windows = []
        for meter in map(as_object, as_list(pool.get("meters"))):
            window = read_window(meter)
            if window and meter.get("status") == "exceeded":
                windows.append(window)
        if windows and max(windows).resets_at_s > now.timestamp():
            blocking[str(pool.get("poolId"))] = max(windows)
    return blocking.get(str(pool_id)) or min(blocking.values(), default=None)
