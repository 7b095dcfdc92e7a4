"""Decide which of the work in a shared folder an accepted offer passes on to the chat's `!diff`."""

import contextlib
from datetime import UTC, datetime
from itertools import islice
from pathlib import Path
from typing import Any, Final

from corral.runner.acp.workplace import Workplace
from corral.runner.handoff.desk import Desk
from corral.runner.handoff.switches import Offer
from corral.runner.projects.attachments.provenance import read_tick_ns
from corral.runner.projects.diffs import desk_work
from corral.runner.storage import records
from corral.runner.vendors.session_files import read_entries

FIRST_ENTRIES: Final = 20  # some have no time


async def build_records(
    desk: Desk, person: str, offer: Offer, workplace: Workplace
) -> dict[str, Any]:
    """Return the records for the chat's copy of the session."""
    until_ns = 0
    if desk.is_for_sole_user(person, offer):
        # A restart may have let somebody else in, whose work came after the offer.
        has_restarted = offer.made_ms < desk.started_ms
        until_ns = offer.made_ms * 1_000_000 if has_restarted else read_tick_ns() - 1
    vendor, _command = desk.find_vendor()
    files = vendor.list_session_files(Path(offer.root), offer.session_id)
    began = _read_first_time(files[0]) if files else None
    git = desk.source.git.enter_home(workplace.channel)
    inherited = await desk_work.build_records(
        git, workplace.channel, workplace.root, workplace.base_branch, began, until_ns
    )
    return inherited | {records.PROJECT: workplace.location.build_record()}


def _read_first_time(session: Path) -> datetime | None:
    for entry in islice(read_entries(session), FIRST_ENTRIES):
        with contextlib.suppress(ValueError, OverflowError):
            return datetime.fromisoformat(str(entry.get("timestamp"))).astimezone(UTC)
    return None
