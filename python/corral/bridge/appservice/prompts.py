"""Complete a request with what it refers to: a quoted message, a thread's root, recent history."""

from collections.abc import Sequence
from typing import Any, Final

from corral.bridge.appservice import history, mentions, quotes
from corral.bridge.appservice.mentions import Ghosts
from corral.bridge.appservice.visibility import Reader
from corral.bridge.context_keys import ContextKey
from corral.bridge.ledger.conversations import Link
from corral.bridge.limits import PROMPT_SAFE_BYTES, Policy, RoomRules
from corral.bridge.matrix.fields import as_dict, as_id
from corral.bridge.matrix.messages import QUESTION_ENDINGS

PROMPT_DEFAULT_BYTES: Final = 128 * 1024


class PromptBuilder:
    """Fills in the reader's request. All text and files pass the reader's checks."""

    def __init__(self, reader: Reader, ghosts: Ghosts, rules: RoomRules) -> None:
        self._reader, self._request = reader, reader.request
        self._ghosts, self._rules = ghosts, rules

    async def add_quote(self, target: str, content: dict[str, Any]) -> bool:
        """Return False if the mention was only copied from the quoted message by the client."""
        request, quoted = self._request, await self._reader.fetch(target)
        author = as_id(quoted.get("sender")) or ""
        by_ghost = author in self._ghosts.by_user
        if by_ghost:
            relation = as_dict(quoted, "content", "m.relates_to")
            request.quoted_thread = as_id(relation.get("event_id"))
            request.quotes_question = is_question(quoted)
        elif author != request.sender and mentions.is_inherited(content, quoted, self._ghosts):
            return False
        current = await self._reader.read(quoted)
        files = quotes.extract_attachments(current)
        if not (by_ghost and self._rules.refusal(files)):
            request.attachments += files
        # An agent has its own answer already, so that quote can be short enough for any agent.
        own = self._ghosts.by_user.get(author) == request.ghost
        free_bytes = self._free_bytes(PROMPT_SAFE_BYTES if own else PROMPT_DEFAULT_BYTES)
        request.quote = quotes.format_quote(author, current, free_bytes)
        return True

    async def add_thread_root(self, root_id: str, links: Sequence[Link]) -> None:
        """Show an agent the message that a thread is about, when it is first asked there."""
        request = self._request
        if any((link.event_id, link.ghost) == (root_id, request.ghost) for link in links):
            return
        root = await self._reader.fetch(root_id)
        author = as_id(root.get("sender")) or ""
        if self._ghosts.by_user.get(author) == request.ghost:
            return
        current = await self._reader.read(root)
        request.quote = quotes.format_quote(author, current, self._free_bytes())
        files = request.attachments + quotes.extract_attachments(current)
        if not self._rules.refusal(files):
            request.attachments = files

    async def add_history(self, policy: Policy) -> None:
        request = self._request
        if messages_max := self._rules.history_messages.get(request.ghost):
            request.history = await history.format_history(
                self._reader,
                messages_max,
                self._free_bytes(),
                lambda user: (
                    user in self._ghosts.by_user or not policy.unwelcome(user, request.room_id)
                ),
            )

    async def choose_context(self, links: Sequence[Link]) -> str:
        """A thread or reply continues the context of its anchor, if the asker may read that."""
        request = self._request
        anchor = request.thread_root or request.reply_to
        key = ContextKey(request.room_id, request.thread_root or request.event_id)
        linked = [link for link in links if (link.event_id, link.ghost) == (anchor, request.ghost)]
        keys = {link.asker: link.context_key for link in reversed(linked) if link.context_key}
        if request.sender in keys or anchor is None or not keys:
            return keys.get(request.sender, str(key))
        if await self._reader.may_read(await self._reader.fetch(anchor)):
            return next(link.context_key for link in linked if link.context_key)
        return str(key._replace(user=request.sender))

    def _free_bytes(self, default: int = PROMPT_DEFAULT_BYTES) -> int:
        limit = self._rules.prompt_max_bytes.get(self._request.ghost, default)
        return limit - len(f"{self._request.prompt}\n\n".encode())


def is_question(ghost_event: dict[str, Any]) -> bool:
    return str(as_dict(ghost_event, "content").get("body")).endswith(QUESTION_ENDINGS)
