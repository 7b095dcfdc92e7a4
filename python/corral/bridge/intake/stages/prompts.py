"""Stage 4 of intake, compose: build the request with its quote, files, context and history."""

from collections.abc import Sequence
from typing import Any

from corral.bridge.chat import keywords
from corral.bridge.context_keys import ContextKey
from corral.bridge.incoming import UNTRUSTED, Mention
from corral.bridge.intake.parsing import mentions, quotes
from corral.bridge.intake.parsing.mentions import Ghosts
from corral.bridge.intake.rooms import history, visibility
from corral.bridge.intake.rooms.visibility import Reader
from corral.bridge.intake.stages import answers, thread_gaps
from corral.bridge.intake.stages.facts import Batch, Facts, find_direct_partner
from corral.bridge.intake.stages.intents import Answer, Command, Request
from corral.bridge.intake.stages.recipients import Recipient, Via
from corral.bridge.ledger.transactions.conversations import Link
from corral.bridge.limits import PROMPT_DEFAULT_BYTES, PROMPT_SAFE_BYTES, Policy, RoomRules
from corral.bridge.matrix.fields import as_dict, as_id
from corral.bridge.matrix.messages import OUR_ID, SEPARATE, is_question
from corral.core.chat import commands
from corral.core.chat.grammar import Kind, parse_message


class PromptBuilder:
    """Fills in the reader's request. All text and files pass the reader's checks."""

    def __init__(self, reader: Reader, ghosts: Ghosts, rules: RoomRules) -> None:
        self._reader = reader
        self._request = reader.request
        self._ghosts = ghosts
        self._rules = rules
        self._shown: set[str] = set()  # the events in the history

    @property
    def request(self) -> Mention:
        return self._request

    async def add_quote(self, target: str, content: dict[str, Any]) -> bool:
        """Return False if the mention was only copied from the quoted message by the client."""
        request = self._request
        quoted = await self._reader.fetch(target)
        author = as_id(quoted.get("sender")) or ""
        by_ghost = author in self._ghosts.by_user
        if by_ghost:
            relation = as_dict(quoted, "content", "m.relates_to")
            request.quoted_thread = as_id(relation.get("event_id"))
            request.quotes_question = is_question(quoted)
            if request.quotes_question:
                request.quoted_id = as_id(quoted["content"].get(OUR_ID))
        elif author != request.sender and mentions.is_inherited(content, quoted, self._ghosts):
            return False
        current = await self._reader.read(quoted)
        files = quotes.extract_attachments(current)
        # A ghost's file that breaks a limit is left out. A person's causes a refusal.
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
        if any(link.event_id == root_id and link.ghost == request.ghost for link in links):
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
        messages_max = self._rules.history_messages.get(request.ghost)
        if not messages_max:
            return

        def is_listed(user: str) -> bool:
            return user in self._ghosts.by_user or not policy.unwelcome(user, request.room_id)

        reserved_bytes = len(f"\n\n{thread_gaps.NOTE}") if request.thread_root else 0
        request.history = await history.format_history(
            self._reader, messages_max, self._free_bytes() - reserved_bytes, is_listed, self._shown
        )

    async def add_gap_note(self, batch: Batch) -> None:
        """Tell the agent if it gets only a part of the request's thread."""
        request = self._request
        request.has_thread_gap = await thread_gaps.has_gap(batch, self._reader, self._shown)
        if request.has_thread_gap and len(thread_gaps.NOTE) <= self._free_bytes():
            request.history = f"{request.history}\n\n{thread_gaps.NOTE}".lstrip()

    async def continue_task(self, link: Link) -> None:
        """Put the request into the conversation of a task's message, if the asker may read that."""
        request = self._request
        if link.asker != request.sender:
            message = await self._reader.fetch(link.request or link.event_id)
            if not await self._reader.may_read(message):
                return
        request.context_key = link.task_key
        request.pull = link.pull
        request.issue = link.issue

    async def choose_context(self, links: Sequence[Link]) -> str:
        """A thread or reply continues the context of its anchor, if the asker may read that."""
        request = self._request
        anchor = request.thread_root or request.reply_to
        key = ContextKey(request.room_id, request.thread_root or request.event_id)
        linked = [link for link in links if link.event_id == anchor and link.ghost == request.ghost]
        # Reversed, so that each asker's first link wins.
        keys = {link.asker: link.context_key for link in reversed(linked) if link.context_key}
        if request.sender in keys:
            return keys[request.sender]
        if anchor is None or not keys:
            return str(key)
        if await self._reader.may_read(await self._reader.fetch(anchor)):
            return next(link.context_key for link in linked if link.context_key)
        # The asker may not read the anchor, so they get a conversation of their own.
        return str(key._replace(user=request.sender))

    def _free_bytes(self, default: int = PROMPT_DEFAULT_BYTES) -> int:
        """Return the space left in the prompt. `default` replaces an unknown limit."""
        limit = self._rules.prompt_max_bytes.get(self._request.ghost, default)
        return limit - len(f"{self._request.prompt}\n\n".encode())


def build_request(
    facts: Facts, recipient: Recipient, intent: Command | Answer | Request, rules: RoomRules
) -> Mention:
    """Build the request from its own message."""
    message = facts.message
    request = message.to(recipient.ghost, intent.text)
    if facts.typed.command and not facts.typed.is_for_bridge:  # the agent reads it likewise
        request.last_parse = (facts.typed.text, facts.typed.parsed)
    request.age_s = facts.age_s
    request.attachments = quotes.extract_attachments(message.content)
    request.context_key = recipient.context_key
    request.ambiguous = recipient.ambiguous
    if message.thread_root or message.reply_to:
        relation = as_dict(message.content, "m.relates_to", "m.in_reply_to")
        request.follows = as_id(relation.get("event_id"))

    # Whether it is part of a chat, in which replies have no quote or placeholder.
    is_chat = recipient.via in (Via.DIRECT_CHAT, Via.QUESTION)
    request.direct = is_chat and message.thread_root is None
    is_reply = message.reply_to is not None and message.thread_root is None
    is_direct_reply = is_reply and find_direct_partner(facts.room, facts.event) == recipient.ghost
    request.plain = (request.direct or is_direct_reply) and rules.plain_direct_chats

    # What it may do to an open question or a running turn.
    if isinstance(intent, Command):
        request.may_answer = False
    elif isinstance(intent, Request):
        request.may_answer = intent.may_answer
        request.interrupts = intent.interrupts
        request.steers = intent.steers or request.summary.is_instant
        request.answer_only = intent.steers and keywords.is_decision(intent.text)

    request.separate = bool(message.content.get(SEPARATE))
    parsed = facts.typed.parsed if intent.text == facts.typed.text else parse_message(intent.text)
    request.is_command = parsed.is_only_command(has_files=bool(request.attachments))
    request.untrusted = facts.event.get(UNTRUSTED)
    request.needs_mention = facts.is_contested
    # If only a question led to this agent, a possible answer must not become a new request.
    request.addressed = recipient.via is not Via.QUESTION or not request.may_answer
    return request


async def compose_prompt(
    batch: Batch, facts: Facts, recipient: Recipient, intent: Command | Answer | Request
) -> PromptBuilder | None:
    """Build the request with what it refers to. None: the sender did not mean to mention anyone."""
    request = build_request(facts, recipient, intent, batch.rules)
    content = facts.event["content"]
    reader = Reader(batch.lookups, request, visibility.sent_ms(facts.event), facts.local)
    prompt = PromptBuilder(reader, batch.ghosts, batch.rules)
    if facts.task and facts.task.ghost == request.ghost and _may_enter_task(request, intent):
        await prompt.continue_task(facts.task)
    own_files = request.attachments
    summary = request.summary
    if request.reply_to and not await prompt.add_quote(request.reply_to, content):
        return None
    if summary.kind is Kind.COMMAND:  # with anything added, it would be a request
        request.quote = ""
        request.attachments = own_files
        return prompt
    # A command counts only at the start of a prompt.
    is_separate = content.get(SEPARATE) or summary.kind is Kind.PREFIXED
    request.mergeable = batch.rules.merge_messages and not is_separate
    if request.thread_root and not request.reply_to and not isinstance(intent, Command):
        await prompt.add_thread_root(request.thread_root, await batch.get_links(request.room_id))
    if facts.links and any(link.asking for link in facts.open_requests):
        request.follows_ended_turn = await answers.follows_ended_turn(request, batch.store)
    if request.may_answer and (isinstance(intent, Answer) or answers.names_quoted_option(request)):
        links = await batch.get_links(request.room_id)
        request.answer_only = await answers.is_answer_only(reader, batch.store, links)
    return prompt


def _may_enter_task(request: Mention, intent: Command | Answer | Request) -> bool:
    """A command that ends or leaves a conversation is the chat's, so that a task keeps its own."""
    if isinstance(intent, Command):
        return intent.command is commands.NOW
    if isinstance(intent, Request) and intent.starts_conversation:
        return False
    return not any(commands.BY_NAME[name].leaves_session for name in request.summary.names)


async def add_conversation(
    batch: Batch, prompt: PromptBuilder, intent: Command | Answer | Request
) -> None:
    """Choose the request's context, and add the room's recent messages."""
    request = prompt.request
    if request.ghost in batch.rules.per_thread and request.context_key is None:
        is_related = request.thread_root or request.reply_to
        links = await batch.get_links(request.room_id) if is_related else []
        request.context_key = await prompt.choose_context(links)
    if isinstance(intent, Command) or request.is_command:
        return
    if not (request.thread_root or batch.rules.history_messages.get(request.ghost)):
        return
    if request.summary.kind is Kind.PREFIXED and len(request.text.split()) == 1:
        return  # with further words, an agent's command would be an ordinary prompt
    if not await _will_merge(batch, request):
        await prompt.add_history(batch.policy)
        if isinstance(intent, Request):
            await prompt.add_gap_note(batch)


async def _will_merge(batch: Batch, request: Mention) -> bool:
    """Whether the request follows a waiting one of its sender, which has the history."""
    if not request.mergeable:
        return False
    links = await batch.get_links(request.room_id)
    queued = [link for link in links if link.request and link.ghost == request.ghost]
    if not queued or queued[-1].awaits_retry:
        return False
    last = queued[-1]
    if last.waiting_s is None or last.request == request.event_id:
        return False
    # Outside threads, a request is linked by its own event.
    is_same_thread = last.event_id == (request.thread_root or last.request)
    return (
        is_same_thread and last.asker == request.sender and last.context_key == request.context_key
    )
