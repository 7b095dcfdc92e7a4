"""Build the content of the bridge's Matrix events. No I/O, and deterministic.

Messages are marked as automated and are `m.notice`, so that bots ignore them. One that notifies
the asker is `m.text`, because default push rules mute notices. Long text is split into parts.
"""

import json
import re
from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from corral.bridge.domain import RETRYABLE, Reason, storable
from corral.bridge.matrix import markdown
from corral.bridge.matrix.fields import as_dict
from corral.bridge.matrix.render_budget import RenderBudget, TooComplexError
from corral.bridge.origins import RULES_OF
from corral.bridge.ports import Artifact, Content, Place, Uploaded
from corral.core.citations import replace_citations

OUR_ID: Final = "corral.id"
AUTOMATED: Final = "org.matrix.msc1767.automated"
SEPARATE: Final = "corral.separate"  # a request with this field is never merged with others
PARTIAL: Final = "corral.partial"  # marks an event that is not the final reply
QUESTION: Final = "corral.question"  # marks an agent's question
CONTINUED: Final = "corral.continued"  # marks a reply's event that another part or a file follows
# An event may have 65,536 bytes. Encryption adds a third, and relations and ids need some.
TEXTS_MAX_BYTES: Final = 42_000  # all plain and HTML bodies of one event
FALLBACK_CHARS: Final = 150  # of an edit that is too large to hold its text twice
PART_MAX_BYTES: Final = 24_000
PARTS_MAX: Final = 20
NAME_MAX_CHARS: Final = 200
_PART_MIN_BYTES: Final = 3_000
_FENCE_RESERVE_BYTES: Final = 2 * markdown.FENCE_LINE_MAX + 2
_ROOM_PING: Final = re.compile(r"@(?=room\b)", re.IGNORECASE)

PLACEHOLDER: Final = "Working on it …"
_HEADERS: Final = [rules.header.format(name=r"\S+") for rules in RULES_OF.values() if rules.header]
_PLACEHOLDER: Final = re.compile(f"(?:(?:{'|'.join(_HEADERS)}) )?{PLACEHOLDER}")
FAILED: Final = "The agent reports that it failed."
CANCELED_BY: Final = "Canceled by"
HOW_TO_ANSWER: Final = "(Reply to this message to answer.)"
PURPOSE: Final = "It was for:"  # precedes the start of a schedule's text
HOW_TO_RETRY: Final = "Send !retry to run it again."
MUTED_SIGN: Final = "\N{SPEAKER WITH CANCELLATION STROKE}"
QUESTION_ENDINGS: Final = (HOW_TO_ANSWER, "(Answer in this thread.)")  # also release 0.1's
WAITING_SIGN: Final = "\N{HOURGLASS WITH FLOWING SAND}"
SHORTENED: Final = "[The answer is longer than what is shown.]"

# docs/reference/bridge-notices.md tells the operator what to do about each.
_TEXTS: Final[Mapping[Reason, str]] = {
    Reason.ANSWERED: "Done; the agent sent no text.",
    Reason.TASK_FAILED: FAILED,
    Reason.RUN_FAILED: "The agent's run failed.",
    Reason.TASK_REJECTED: "The agent declined this request.",
    Reason.TASK_CANCELED: "The agent canceled this request.",
    Reason.CANCELED: "Canceled.",
    Reason.REDACTED: "Canceled: the message was removed.",
    Reason.AGENT_REFUSED: (
        "The agent could not accept this request. It was not started. Ask the operator."
    ),
    Reason.AUTH_REQUIRED: "The agent stopped because it needs credentials. Ask the operator.",
    Reason.INPUT_TIMEOUT: (
        "The agent's question was not answered in time. Send a new message to continue."
    ),
    Reason.TASK_TIMEOUT: "The agent did not finish in time. The outcome is unknown.",
    Reason.TASK_LOST: "The agent no longer has a record of this request. The outcome is unknown.",
    Reason.TASK_INTERRUPTED: "The agent was interrupted. The outcome is unknown.",
    Reason.CALL_ABANDONED: (
        "Canceled. The agent may have started, and may still finish. Its answer is not shown."
    ),
    Reason.NOTHING_TO_RETRY: (
        "You have nothing to retry here. For an earlier failure, reply to its notice with !retry."
    ),
    Reason.GHOST_MUTED: (
        "That agent may not write in this room, so the request was not run. Raise its power level."
    ),
    Reason.TASK_UNREACHABLE: "The agent stopped responding. The outcome is unknown.",
    Reason.RESULT_TOO_LARGE: "The agent's result is too large to deliver. Ask for a smaller one.",
    Reason.ANSWER_NOT_DELIVERED: (
        "This message was not applied. If a question is still open, reply to it."
    ),
    Reason.CALL_UNCERTAIN: (
        "The connection to the agent broke, and it may have started. The request was not sent "
        "again. The outcome is unknown."
    ),
    Reason.AGENT_UNREACHABLE: "The agent could not be reached. It was not started.",
    Reason.AGENT_UNKNOWN: "There is no such agent any more.",
    Reason.ROOM_REFUSED: "This room does not accept the answer.",
    Reason.REPLY_UNDELIVERABLE: "The answer could not be delivered. Ask the operator.",
    Reason.RETRIES_EXHAUSTED: "The request failed repeatedly and was abandoned. Ask the operator.",
    Reason.CONTROLS_EXHAUSTED: (
        "This request reached its limit of questions and answers. Send a new message to continue."
    ),
    Reason.ROOM_QUEUE_FULL: "This room has too many open requests. Please try again later.",
    Reason.GLOBAL_QUEUE_FULL: "There are too many open requests. Please try again later.",
    Reason.AGENT_QUEUE_FULL: "This agent has too many open requests. Please try again later.",
    Reason.SENDER_RATE_LIMITED: "You are sending requests too fast. Try again in a minute.",
    Reason.ROOM_RATE_LIMITED: "This room is sending requests too fast. Try again in a minute.",
    Reason.SENDER_NOT_ALLOWED: "You are not allowed to ask this agent. The operator can allow you.",
    Reason.ROOM_NOT_ALLOWED: "This agent is not enabled for this room. Ask the operator.",
    Reason.NOT_A_MEMBER: "That agent is not a member of this room. Invite it, then ask again.",
    Reason.MESSAGE_TOO_OLD: (
        "This message is too old and was not run. Send it again if you still want it."
    ),
    Reason.MAY_HAVE_RUN: (
        "This request may have run: I was restored from a backup, or moved, and have no record of "
        "its outcome. Check what was done before you repeat it."
    ),
    Reason.ACCOUNT_TAKEN_BACK: (
        "Another deployment took over my account while this request waited, so I did not start it. "
        "Check whether it was done meanwhile before you ask again."
    ),
    Reason.ATTACHMENT_TOO_LARGE: "The file is too large. Send a smaller one.",
    Reason.ATTACHMENT_TYPE_REFUSED: (
        "This type of file is not accepted here. Send it in another format."
    ),
    Reason.ATTACHMENT_UNAVAILABLE: "The file could not be downloaded. Please send it again.",
    Reason.ROOM_ENCRYPTED: (
        "I cannot read or answer messages in this encrypted room. Use an unencrypted room, or ask"
        " the operator to turn on encryption for the bridge."
    ),
    Reason.NOT_THE_ASKER: "This message was not applied: only the person who asked can answer.",
    Reason.ANSWER_UNCLEAR: "This was not taken as an answer. Reply to the question itself.",
    Reason.NOT_APPROVED: (
        "The agent did not get this message: you wrote it during an approval, and that work was "
        "not approved or did not finish. To pass it on, reply to this notice with !retry."
    ),
    Reason.ASKER_GONE: (
        "The person who could answer is not in this room, or may no longer use this agent. The "
        "question was closed, and nothing was approved."
    ),
    Reason.MERGED: "This message is answered together with your earlier one.",
    Reason.KEY_WITHHELD: (
        "I cannot read this message: your client withheld its key. Let your client send to "
        "unverified sessions, and send it again. If that fails, ask my operator to check that my "
        "session is cross-signed."
    ),
    Reason.UNENCRYPTED: (
        "This message was not encrypted, so it was not applied. Send it as an encrypted message."
    ),
    Reason.DEVICE_UNVERIFIED: (
        "This message was not applied: it came from a session that you have not verified. Verify "
        "the session and send it again."
    ),
    Reason.IDENTITY_CHANGED: (
        "This message was not applied: your encryption identity has changed. Ask the operator to "
        "accept the new one."
    ),
    Reason.REPLY_UNREADABLE: "None of your sessions could receive the answer. Please ask again.",
    Reason.NOBODY_TO_ASK: (
        "The agent asked for an approval or an answer, but this job has no owner to ask. The "
        "request was denied and the job was stopped."
    ),
    Reason.OWNER_WITHOUT_ACCESS: (
        "Not run: its owner has left this room, or may no longer use this agent here."
    ),
    Reason.NOTHING_TO_REPORT: "Nothing to report.",
    Reason.LOOP: (
        "This looks like a loop of automatic replies, so I have stopped answering. If you are a "
        "person, wait a minute and send your message again."
    ),
    Reason.AGENT_BUDGET: "This agent has used up its daily budget, and runs nothing more today.",
    Reason.UNPROMPTED_BUDGET: (
        "This agent's daily budget for work that no person requested is used up, so it is skipped."
    ),
    Reason.SHARE_BUDGET: (
        "This webhook, or this schedule's owner, has used up its share of the agent's daily budget."
    ),
    Reason.SENDER_BUDGET: "The daily budget of this sender is used up. Nothing more runs today.",
    Reason.UNDECRYPTABLE: (
        "I could not decrypt this message because its key did not arrive. If it is for me and has "
        "no answer, send it again. If that fails too, let your client send to unverified sessions, "
        "or reset the room's session (/discardsession in Element)."
    ),
}
NOTICES: Final[Mapping[Reason, str]] = {
    reason: f"{text} {HOW_TO_RETRY}" if reason in RETRYABLE and "!retry" not in text else text
    for reason, text in _TEXTS.items()
}


class _Part(NamedTuple):
    """The text of one event."""

    text: str
    html: str | None = None


def format_placeholder(place: Place) -> str:
    return f"{place.header} {PLACEHOLDER}".lstrip()


def describe_file_limit(max_bytes: int) -> str:
    """Round down, so that a file of the named size is accepted."""
    for unit, unit_bytes in (("MiB", 1024 * 1024), ("KiB", 1024)):
        if max_bytes >= unit_bytes:
            return f"The limit is {max_bytes * 10 // unit_bytes / 10:g} {unit} per message."
    return f"The limit is {max_bytes} bytes per message."


def is_placeholder(content: Content) -> bool:
    """Whether the content is a placeholder, with or without the header of its origin."""
    return "m.new_content" not in content and bool(_PLACEHOLDER.fullmatch(str(content.get("body"))))


def locate_job(
    room_id: str, event_id: str, thread_root: str | None, origin: str, origin_name: str | None
) -> Place:
    """Where a job posts. Without an event to reply to, its messages begin with their origin."""
    rules = RULES_OF[origin]
    if rules.has_event:
        return Place(room_id, event_id, thread_root)
    return Place(room_id, "", thread_root, header=rules.header.format(name=origin_name))


def is_question(ghost_event: Mapping[str, Any]) -> bool:
    """Up to release 0.3, a question had only its closing words."""
    content = as_dict(ghost_event, "content")
    return content.get(QUESTION, str(content.get("body")).endswith(QUESTION_ENDINGS)) is True


def part_id(our_id: str, number: int) -> str:
    """Derive the id of a reply's part. Part 0 has the reply's own id."""
    return our_id if number == 0 else f"{our_id}.{number}"


class RoomContents:
    """Implements `corral.bridge.ports.Contents`. Format a text through `run_renderer`."""

    def answer(self, place: Place, text: str, *, failed: bool, our_id: str) -> Sequence[Content]:
        first, *rest = _shown_parts(text, failed=failed, header=place.header)
        return [
            _notify(_m_notice(first.text, our_id) | _html_fields(first) | _reply_to(place), place),
            *self._further_parts(place, rest, our_id),
        ]

    def edit(
        self, place: Place, primary: str, text: str, *, failed: bool, our_id: str
    ) -> Sequence[Content]:
        first, *rest = _shown_parts(text, failed=failed, header=place.header)
        return [
            _notify(_edit_content(first, primary, our_id), place),
            *self._further_parts(place, rest, our_id),
        ]

    def notice(self, place: Place, reason: str, *, our_id: str) -> Content:
        if place.hint:
            return _notify(dict(room_notice(place.hint, place, our_id=our_id)), place)
        return _notify(_m_notice(_text_of(reason, place), our_id) | _reply_to(place), place)

    def edit_notice(self, place: Place, primary: str, reason: str, *, our_id: str) -> Content:
        text = _text_of(reason, place)
        return _notify(_edit_content(_Part(text, markdown.to_html(text)), primary, our_id), place)

    def placeholder(self, place: Place, *, our_id: str) -> Content:
        return _m_notice(format_placeholder(place), our_id) | _reply_to(place)

    def threaded(self, place: Place, text: str, *, kind: str, our_id: str) -> Content:
        if kind == "question":
            shown = _format_question(text, place)
            question = _m_notice(shown, our_id) | _html(shown) | {QUESTION: True}
            return _notify(question | _reply_to(place), place)
        shown = _only_part(text, room_for=HOW_TO_ANSWER)
        relation = {
            "rel_type": "m.thread",
            "event_id": place.thread_root or place.reply_to,
            # For clients without threads.
            "is_falling_back": True,
            "m.in_reply_to": {"event_id": place.reply_to},
        }
        content = _m_notice(shown, our_id) | _html(shown) | {"m.relates_to": relation}
        return _notify(content, place)

    def fits(self, artifact: Artifact) -> bool:
        reserved_bytes = 4 * NAME_MAX_CHARS + len(SHORTENED) + 16  # a character has up to 4 bytes
        return _json_size(storable(artifact.text or "")) <= PART_MAX_BYTES - reserved_bytes

    def artifact(
        self, place: Place, artifact: Artifact, uri: str | None, *, our_id: str
    ) -> Content:
        name = storable(artifact.name or artifact.artifact_id)[:NAME_MAX_CHARS] or "artifact"
        if uri is None:
            shown = artifact.url if artifact.text is None else artifact.text
            return _m_notice(_only_part(f"{name}:\n{shown or ''}"), our_id) | _reply_to(place)
        picture = artifact.media_type.startswith("image/")
        text = (artifact.text or "").encode("utf-8", "replace")
        size = len(text if artifact.data is None else artifact.data)
        info = {"mimetype": storable(artifact.media_type)[:NAME_MAX_CHARS], "size": size}
        file = {"msgtype": "m.image" if picture else "m.file", "filename": name, "url": uri}
        return _m_notice(name, our_id) | _reply_to(place) | file | {"info": info}

    @staticmethod
    def _further_parts(place: Place, parts: Sequence[_Part], our_id: str) -> list[Content]:
        return [
            _m_notice(part.text, part_id(our_id, number)) | _html_fields(part) | _reply_to(place)
            for number, part in enumerate(parts, start=1)
        ]


def room_notice(text: str, place: Place | None, *, our_id: str) -> Content:
    """A welcome or the reply to a command."""
    shown = _only_part(text)
    content = _m_notice(shown, our_id) | _html(shown)
    if place:
        content |= _reply_to(place)
    return content


def summarise_refusals(counts: Mapping[str, int], place: Place, *, our_id: str) -> Content:
    """One notice for several refused messages. `counts` has their number by reason."""
    outcome = "were not run"
    if Reason.MAY_HAVE_RUN in counts:
        outcome = "may have run" if len(counts) == 1 else "have no answer"
    lines = [f"{sum(counts.values()):,} messages in this room {outcome}.", ""]
    for reason, count in counts.items():
        lines.append(f"- {count:,} \N{MULTIPLICATION SIGN} {_TEXTS[Reason(reason)]}")
    return room_notice("\n".join([*lines, "", place.note]).strip(), place, our_id=our_id)


def add_notification(notice: Content, user: str, *, plain: bool) -> Content:
    """Make a notice notify, and mention `user` if there is one. `plain` drops its HTML."""
    dropped = ("format", "formatted_body") if plain else ()
    kept = {key: value for key, value in notice.items() if key not in dropped}
    mentions = {"user_ids": [user]} if user else {}
    return _without_room_ping(kept | {"msgtype": "m.text", "m.mentions": mentions})


def add_file_key(content: Content, uploaded: Uploaded) -> Content:
    """Give the event of an encrypted file its address in `file`, together with its key."""
    if uploaded.file is None:
        return content
    without_url = {key: value for key, value in content.items() if key != "url"}
    return without_url | {"file": uploaded.file}


def waiting_sign(event_id: str) -> Content:
    relation = {"rel_type": "m.annotation", "event_id": event_id, "key": WAITING_SIGN}
    return {"m.relates_to": relation, PARTIAL: True}


def standalone(content: Content) -> Content:
    """Turn a reply or edit into a plain message, for a room that lacks the event it refers to."""
    dropped = {"m.relates_to", "m.new_content"}
    kept = {key: value for key, value in content.items() if key not in dropped}
    new = content.get("m.new_content", {})
    return _without_room_ping(
        kept | {key: new[key] for key in ("body", "format", "formatted_body") if key in new}
    )


# ---- content helpers ------------------------------------------------------------------------


def _m_notice(body: str, our_id: str) -> dict[str, Any]:
    content = {
        "msgtype": "m.notice",
        "body": body,
        "m.mentions": {},
        AUTOMATED: True,
        OUR_ID: our_id,
    }
    if body.endswith(QUESTION_ENDINGS):
        content[QUESTION] = False  # or `is_question` would go by these words
    return content


def _format_question(text: str, place: Place) -> str:
    how = "" if place.is_brief else HOW_TO_ANSWER
    if code := place.answer_code:
        how = f'(To answer, begin your message with {code}, as in "{code} yes".)'
    ending = "\n\n".join(paragraph for paragraph in (place.note, how) if paragraph)
    shown = _only_part(f"{place.header}\n\n{text}", room_for=ending)
    return f"{shown}\n\n{ending}".rstrip()


def _reply_to(place: Place) -> dict[str, Any]:
    target = place.reply_to or place.thread_root
    if not target:
        return {}
    relation: dict[str, Any] = {"m.in_reply_to": {"event_id": target}}
    if place.thread_root is not None:
        relation |= {
            "rel_type": "m.thread",
            "event_id": place.thread_root,
            "is_falling_back": not place.reply_to,
        }
    return {"m.relates_to": relation}


def _edit_content(part: _Part, primary: str, our_id: str) -> dict[str, Any]:
    body = part.text
    html = _html_fields(part)
    new = {"msgtype": "m.notice", "body": body, "m.mentions": {}, AUTOMATED: True} | html
    # Clients that do not apply edits show the outer body.
    fallback = _m_notice(f"* {body}", our_id) | html
    if 2 * (_json_size(body) + _json_size(html.get("formatted_body", ""))) > TEXTS_MAX_BYTES:
        fallback = _m_notice(f"* {body[:FALLBACK_CHARS]} …", our_id)
    relation = {"rel_type": "m.replace", "event_id": primary}
    return fallback | {"m.new_content": new, "m.relates_to": relation}


def _html(text: str) -> dict[str, str]:
    return _html_fields(_Part(text, markdown.to_html(text)))


def _html_fields(part: _Part) -> dict[str, str]:
    text, html = part
    if html is None or _json_size(text) + _json_size(html) > TEXTS_MAX_BYTES:
        return {}
    return {"format": "org.matrix.custom.html", "formatted_body": html}


def _notify(content: dict[str, Any], place: Place) -> dict[str, Any]:
    if place.notify is None:
        return content
    mention = {"m.mentions": {"user_ids": [place.notify]}}
    if "m.new_content" in content:
        content["m.new_content"] |= mention
    return _without_room_ping(content | mention | {"msgtype": "m.text"})


def _without_room_ping(content: dict[str, Any]) -> dict[str, Any]:
    """Servers that predate `m.mentions` notify everyone about `@room` in an `m.text` body."""
    if content["msgtype"] != "m.text" or not _ROOM_PING.search(content["body"]):
        return content
    defused = content | {"body": _ROOM_PING.sub("@\N{WORD JOINER}", content["body"])}
    grown = _json_size(defused["body"]) - _json_size(content["body"])
    if grown < FALLBACK_CHARS:
        return defused
    # The longer body might not fit, and default push rules mute a notice.
    return content | {"msgtype": "m.notice"}


def _text_of(reason: str, place: Place) -> str:
    """Return a notice's text. An unknown reason gets that of `RETRIES_EXHAUSTED`."""
    if place.canceled_by and reason in (Reason.CANCELED, Reason.TASK_CANCELED):
        by = place.canceled_by if place.canceled_by.startswith("@") else "the operator"
        return f"{place.header} {CANCELED_BY} {by}. {place.note}".strip()
    texts = NOTICES if place.reply_to else _TEXTS  # only a message can be retried
    text = texts[Reason(reason) if reason in texts else Reason.RETRIES_EXHAUSTED]
    return f"{place.header} {text} {place.note}".strip()


# ---- cutting --------------------------------------------------------------------------------


def _shown_parts(text: str, *, failed: bool, header: str = "") -> list[_Part]:
    """Cut a reply into its events. If it needs too many, the last says that it was shortened."""
    clean = replace_citations(storable(text)).strip()
    if failed:
        clean = f"{FAILED}\n\n{clean}" if clean else FAILED
    if clean.lstrip("# ").replace("**", "", 2).startswith(header):  # the agent has written it too
        header = ""
    whole = f"{header}\n\n{clean or NOTICES[Reason.ANSWERED]}".lstrip()
    parts, rest = _cut_parts(whole, PART_MAX_BYTES, PARTS_MAX)
    return [*parts[:-1], _Part(SHORTENED)] if rest else parts


def _only_part(text: str, room_for: str = "") -> str:
    """Shorten the text to one event, leaving space for the caller to append `room_for`."""
    reserved_bytes = len(room_for) + len(SHORTENED) + 8
    clean = replace_citations(storable(text)).strip()
    parts, rest = _cut_parts(clean, PART_MAX_BYTES - reserved_bytes, parts_max=1)
    first = parts[0].text if parts else ""
    return f"{first}\n\n{SHORTENED}" if rest else first


def _cut_parts(text: str, limit: int, parts_max: int) -> tuple[list[_Part], str]:
    """Return the parts and the remaining text. All are plain if formatting costs too much work,
    or needs so much room that text would be lost.
    """
    try:
        parts, rest = _cut_formatted(text, limit, parts_max)
    except TooComplexError:
        return _cut_plain(text, limit, parts_max)
    if rest:
        plain, plain_rest = _cut_plain(text, limit, parts_max)
        if not plain_rest:
            return plain, ""
    return parts, rest


def _cut_plain(text: str, limit: int, parts_max: int) -> tuple[list[_Part], str]:
    parts: list[_Part] = []
    while text and len(parts) < parts_max:
        if _fits(text, limit):
            return [*parts, _Part(text)], ""
        end = _cut_at(text, limit)
        if head := text[:end].rstrip():
            parts.append(_Part(head))
        text = text[end:].lstrip("\n")
    return parts, text


def _cut_formatted(text: str, limit: int, parts_max: int) -> tuple[list[_Part], str]:
    budget = RenderBudget(text)
    parts: list[_Part] = []
    while text and len(parts) < parts_max:
        part, text = _next_part(text, limit, budget)
        if part.text:
            parts.append(part)
    return parts, text


def _next_part(text: str, limit: int, budget: RenderBudget) -> tuple[_Part, str]:
    """Return a part that fits an event together with its HTML, and the remaining text."""
    while True:
        head, rest = _cut_markdown(text, limit, budget)
        html = markdown.render_html(head, budget)
        size = _json_size(head)
        if min(limit, size) <= _PART_MIN_BYTES or size + _json_size(html or "") <= TEXTS_MAX_BYTES:
            return _Part(head, html), rest
        limit = limit * 2 // 3
        while _fits(text, limit):  # it would be the same part again
            limit = limit * 2 // 3


def _cut_markdown(text: str, limit: int, budget: RenderBudget) -> tuple[str, str]:
    """Cut before a code block, or close and reopen its fence. A table repeats its header."""
    if _fits(text, limit):
        return text, ""
    text = text.replace("\r\n", "\n").replace("\r", "\n")
    fenced = "```" in text[:limit] or "~~~" in text[:limit]
    reserved_bytes = _FENCE_RESERVE_BYTES if fenced else 0
    end = _cut_at(text, limit - reserved_bytes)
    head = text[:end].removesuffix("\n")
    fence = markdown.open_fence(head, budget)
    # A cut before a block that starts in the first half would leave too short a part.
    if fence and fence.offset <= end // 2:
        return f"{head}\n{fence.closing}", f"{fence.reopening}\n{text[end:]}"
    if not fence and text[end - 1] == "\n":
        header = markdown.open_table(head, text[end:].partition("\n")[0], budget)
        if 0 < len(header) < end // 2:
            return head, header + text[end:]
    if fence:
        end = fence.offset
    return text[:end].rstrip(), text[end:].lstrip("\n")


def _cut_at(text: str, limit: int) -> int:
    """Return where to cut: after a paragraph, line or word if there is one in the second half."""
    end = _fitting_length(text, limit)
    for mark in ("\n\n", "\n", " "):
        at = text.rfind(mark, end // 2, end)
        if at > 0:
            return at + len(mark)
    return end


def _fits(text: str, limit: int) -> bool:
    return len(text) <= limit and _json_size(text) <= limit


def _fitting_length(text: str, limit: int) -> int:
    """Return the length of the longest prefix that fits, at least 1."""
    low = 1
    high = min(len(text), limit)
    while low < high:
        middle = (low + high + 1) // 2
        if _json_size(text[:middle]) <= limit:
            low = middle
        else:
            high = middle - 1
    return low


def _json_size(text: str) -> int:
    """Return the text's size in bytes as JSON, where control characters are escaped."""
    return len(json.dumps(text, ensure_ascii=False).encode("utf-8", "replace")) - 2
