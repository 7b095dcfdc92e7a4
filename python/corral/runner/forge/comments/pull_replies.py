"""`cowboy pr comment`: post a follow-up turn's one reply on its pull request.

A proxy outlives a turn, so the runner names the current turn in the record `REPLYING_TURN`. A retry
has the same name. The proxy records that turn's reply in `PULL_REPLY`, before and after posting it.
"""

import asyncio
from pathlib import Path
from typing import Final

from corral.core.crashpoints import crashpoint
from corral.core.errors import StorageError, UnavailableError, UsageError
from corral.core.ids import hex_id
from corral.runner.crashpoints import REPLY_ANSWERED, REPLY_INTENDED, REPLY_RECORDED
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError
from corral.runner.forge.api.comment_lists import CommentList
from corral.runner.forge.comment_marks import Mark
from corral.runner.forge.comments import posting, texts
from corral.runner.forge.records import home_branches
from corral.runner.forge.records.locks import hold_lock
from corral.runner.storage import records
from corral.runner.storage.directories import Channel

REPLY_MAX_CHARS: Final = 4000
LOCK_TIMEOUT_S: Final = 90.0
_IN_CHAT: Final = "say it in your reply"


async def post_reply(forge: Forge, text: str) -> str:
    """Post the reply, and return what to print. Raises `UsageError` if the turn has had one."""
    route = forge.route
    if not route.get("has_comments"):
        raise UsageError("this project does not have forge_comments", hint=_IN_CHAT)
    if "reply_record" not in route:
        raise UsageError("only a follow-up turn can comment", hint=_IN_CHAT)
    if not 0 < len(text.strip()) <= REPLY_MAX_CHARS:
        raise UsageError(f"--body needs 1 to {REPLY_MAX_CHARS} characters")
    lock = home_branches.locate_lock(route, route["follow_up"]["branch"])
    try:
        async with hold_lock(lock, LOCK_TIMEOUT_S):
            is_new = await _post_once(forge, texts.format_pull_reply(route, text))
    except ForgeError as error:
        error.hint = posting.advise_on(route, error) or "a repeat posts no second reply"
        raise
    except TimeoutError:
        raise UnavailableError("another `cowboy pr` command still runs", hint="try later") from None
    except OSError as error:
        raise StorageError(f"cannot record the reply: {error.strerror}") from None
    if not is_new:
        raise UsageError("this turn's one reply is already posted", hint="nothing was added")
    return f"Posted on pull request {route['follow_up']['number']}."


async def _post_once(forge: Forge, text: str) -> bool:
    """Return False if the turn's reply was posted before. Needs the lock."""
    channel = Channel.of_record(Path(forge.route["reply_record"]))
    turn = await asyncio.to_thread(channel.read_record, records.REPLYING_TURN)
    if not turn:
        raise UsageError("only a follow-up turn can comment", hint=_IN_CHAT)
    key = hex_id("cowboy/pull-reply/1", turn)
    known = await asyncio.to_thread(channel.read_record, records.PULL_REPLY)
    if known.get(key):
        return False
    if key in known:
        await posting.wait_for_late_creation()
    comments = CommentList(forge, forge.route["follow_up"]["number"], is_pull=True)
    is_new = await posting.find_posted(comments, key) is None
    if is_new:
        await asyncio.to_thread(channel.write_record, records.PULL_REPLY, {key: False}, flush=True)
        crashpoint(REPLY_INTENDED)
        await comments.create(f"{Mark(key).format()}\n\n{text}")
        crashpoint(REPLY_ANSWERED)
    await asyncio.to_thread(channel.write_record, records.PULL_REPLY, {key: True}, flush=True)
    crashpoint(REPLY_RECORDED)
    return is_new
