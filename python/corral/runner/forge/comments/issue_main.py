"""The child process of `issue_orders`, which posts and edits issues' comments."""

import asyncio
import contextlib
import math
from http import HTTPStatus
from pathlib import Path
from typing import Final

from corral.core.text import printable
from corral.core.wire.issue_comments import Order, Receipt, Verdict
from corral.runner.forge.api.base import Forge
from corral.runner.forge.api.client import ForgeError, convert_shape_errors
from corral.runner.forge.api.comment_lists import CommentList
from corral.runner.forge.api.forges import open_forge
from corral.runner.forge.child_messages import CommentOrders, serve_request
from corral.runner.forge.comment_marks import Mark, has_key, read_mark
from corral.runner.forge.comments import posting, texts
from corral.runner.forge.reading import issue_times
from corral.runner.forge.records.locks import hold_lock

ERROR_MAX_CHARS: Final = 250
_MISSING: Final = (HTTPStatus.NOT_FOUND, HTTPStatus.GONE, HTTPStatus.MOVED_PERMANENTLY)


def main() -> None:
    serve_request(CommentOrders, write_comments)


async def write_comments(request: CommentOrders) -> list[Receipt]:
    """Return each order's receipt. Those that an outage or the timeout prevents are for later.

    The lock also waits for the child of a runner that was killed.
    """
    receipts = [Receipt()] * len(request.orders)
    with contextlib.suppress(OSError):  # or the timeout
        async with (
            asyncio.timeout(request.timeout_s),
            hold_lock(Path(request.lock), request.timeout_s),
            open_forge(request.route) as forge,
        ):
            if any(order.may_exist and not order.comment_id for order in request.orders):
                await posting.wait_for_late_creation()
            for index, order in enumerate(request.orders):
                receipts[index] = await _carry_out(forge, order, request.label)
    return receipts


async def _carry_out(forge: Forge, order: Order, label: str) -> Receipt:
    try:
        with convert_shape_errors(forge.route):
            try:
                return await _write_comment(forge, order, label)
            except ForgeError as error:
                if error.status not in _MISSING or not await _is_deleted(forge, order):
                    raise
                return Receipt(verdict=Verdict.DELETED)
    except ForgeError as error:
        if error.is_temporary:
            return Receipt(wait_s=math.ceil(error.wait_s))
        reason = printable(error.message)[:ERROR_MAX_CHARS]
        hint = posting.advise_on(forge.route, error)
        return Receipt(verdict=Verdict.REFUSED, error="; ".join(filter(None, (reason, hint))))


async def _write_comment(forge: Forge, order: Order, label: str) -> Receipt:
    comments = CommentList(forge, order.number)
    own = await comments.read(order.comment_id) if order.comment_id else None
    # An account can be renamed, and a restored forge can give the id to another comment.
    if own is None or own.author != order.author or not has_key(own.text, order.key):
        own = await posting.find_posted(comments, order.key)
    if own is None and order.comment_id:
        return Receipt(verdict=Verdict.DELETED)
    old = read_mark(own.text) if own else None
    mark = await issue_times.add_last_change(
        forge, order.number, Mark(order.key, order.version), own
    )
    text = f"{mark.format()}\n\n{texts.format_issue_comment(forge.route, order.content, label)}"
    if own is None:
        own = await comments.create(text)
    elif old is None or old.version < order.version:
        await comments.edit(own.id, text)
    return Receipt(verdict=Verdict.WRITTEN, comment_id=own.id, author=own.author)


async def _is_deleted(forge: Forge, order: Order) -> bool:
    """Whether the issue or its comment is gone. A forge also calls missing what it refuses."""
    await forge.read_repository()
    if await forge.read_issue(order.number) is None:
        return True
    comments = await CommentList(forge, order.number).list_all()
    return bool(order.comment_id) and all(one.id != order.comment_id for one in comments)
