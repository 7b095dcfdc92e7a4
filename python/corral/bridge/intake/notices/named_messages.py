"""Show in a notice which messages it is about. They are read from the room, and never stored."""

import asyncio
import contextlib
from typing import Any, Final

from corral.bridge.incoming import Mention
from corral.bridge.intake.parsing import mentions
from corral.bridge.intake.rooms.lookups import Lookups
from corral.bridge.intake.rooms.visibility import Reader
from corral.bridge.ledger.transactions.conversations import Conversations
from corral.bridge.origins import ISSUE_ORIGINS, Origin
from corral.core.errors import UnavailableError
from corral.core.text import fit_code_span, storable

EXCERPT_MAX_CHARS: Final = 80
READ_TIMEOUT_S: Final = 10.0  # the notices of all rooms wait meanwhile


async def list_messages(store: Conversations, lookups: Lookups, notice: Any) -> str:
    """Return a Markdown list with the start of each message, or a link if that is unreadable."""
    deadline = asyncio.get_running_loop().time() + READ_TIMEOUT_S
    lines = []
    for job in await store.read_requests(notice["named_jobs"]):
        if job["is_own_turn"]:
            lines.append(f"- {_name_own_turn(job)}")
            continue
        asker = Mention(
            event_id="",
            room_id=job["room_id"],
            sender=notice["sender"],
            ghost=job["ghost"],
            text="",
            position=0,
        )
        reader = Reader(lookups, asker, asked_ms=0, local=False)
        for event_id in job["events"]:
            excerpt = ""
            with contextlib.suppress(TimeoutError, UnavailableError):
                async with asyncio.timeout_at(deadline):
                    excerpt = await _read_excerpt(reader, event_id)
            link = f"[this message](https://matrix.to/#/{job['room_id']}/{event_id})"
            lines.append(f"- `{excerpt}`" if excerpt else f"- {link}")
    return "\n".join(lines)


def _name_own_turn(job: Any) -> str:
    """Name a request that no message has started."""
    if job["origin"] in ISSUE_ORIGINS:
        where = f" in `{fit_code_span(job['project'])}`" if job["project"] else ""
        return f"issue {job['origin_name']}{where}"
    if job["origin"] == Origin.PULL:
        return f"the follow-up of pull request {job['origin_name']}"
    return "what the agent was doing when it failed"


async def _read_excerpt(reader: Reader, event_id: str) -> str:
    content = await reader.read(await reader.fetch(event_id))
    body = mentions.reply_text(content, storable(str(content.get("body", ""))))
    text = " ".join(body.replace("`", "'").split())
    return text if len(text) <= EXCERPT_MAX_CHARS else f"{text[:EXCERPT_MAX_CHARS]}…"
