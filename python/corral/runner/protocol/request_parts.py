"""The encoded fields of a request, each decoded once, on first use. No I/O."""

import json
from functools import cached_property

from corral.core.shapes import as_object
from corral.core.wire import chats
from corral.core.wire.attachments import Attachment, decode
from corral.core.wire.schedule_requests import CONTEXT_KEY
from corral.runner.protocol.orders import Order, parse_order


class RequestParts:
    """Reading the attachments raises `AttachmentError` if they are malformed."""

    prompt: bytes
    attachments: bytes | None
    chat: bytes | None

    @cached_property
    def order(self) -> Order:
        return parse_order(self.prompt)

    @cached_property
    def origin(self) -> chats.Chat:
        return chats.decode(self.chat)

    @cached_property
    def attached(self) -> list[Attachment]:
        return decode(self.attachments)

    @cached_property
    def files(self) -> list[Attachment]:
        """The attachments without the bridge's schedule context, which is not for a model."""
        return [item for item in self.attached if not _read_context(item)]

    @cached_property
    def schedule_context(self) -> object:
        for item in reversed(self.attached):
            if context := _read_context(item):
                return context[CONTEXT_KEY]
        return None


def _read_context(item: Attachment) -> dict[str, object]:
    part = as_object(json.loads(item.body)) if item.kind == "data" else {}
    return part if CONTEXT_KEY in part else {}
