"""Find the ghosts that a message mentions, and remove the mention from its text. No I/O.

`m.mentions` comes first. Clients list only pills there, so a typed `@name` also counts unless a
person is mentioned before it. Older clients send no `m.mentions`; then pills and names count.
Names inside quotations, code and links never do.

This runs in the event loop on untrusted text, so every pattern takes linear time.
"""

import functools
import html
import itertools
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple
from urllib.parse import unquote

from corral.bridge.matrix.fields import as_dict

# The scheme's length is limited to keep matching linear on a text full of dots.
_LINK: Final = re.compile(r"(?:\b[a-z][a-z0-9+.-]{0,31}://|\bwww\.|\bmailto:)\S+", re.IGNORECASE)
_MATRIX_TO: Final = re.compile(r"https?://matrix\.to/#/((?:@|%40)[^/?#]+)", re.IGNORECASE)
_MATRIX_URI: Final = re.compile(r"matrix:u/([^/?#]+)", re.IGNORECASE)
# Scripts that put no space after a name: Thai, Lao, Tibetan, Myanmar, Khmer, Chinese, Japanese
# and Korean. Their letters end a mention as a space would.
_UNSPACED: Final = (
    "\u0e00-\u109f\u1100-\u11ff\u1780-\u17ff\u3000-\u9fff\uac00-\ud7af\uf900-\ufaff"
    "\uff61-\uffdc\U00020000-\U0003ffff"
)
_LETTER: Final = rf"[^\W{_UNSPACED}]"
_AT: Final = "[@\N{FULLWIDTH COMMERCIAL AT}]"
_BEFORE: Final = rf"(?<!{_LETTER})(?<![@/=+-])(?<![^{_UNSPACED}][:.])"
_AFTER: Final = rf"(?![@/=+-]|[.:]?{_LETTER})"
_FALLBACK_LINE: Final = ">"
_FALLBACK_AUTHOR: Final = re.compile(r"> (?:\* )?<(@[^\s<>]{1,255})>")
_NOT_SPOKEN: Final = re.compile(r"^ {0,3}>.*+|```(?s:.*?)(?:```|\Z)|`[^`\n]*+`", re.MULTILINE)
_OWN_QUOTATION: Final = re.compile(r"(?:>.*+\n)++\n++")
# Element X writes a pill into the plain body as a Markdown link.
_MARKDOWN_LINK: Final = re.compile(
    r"\[((?:\\.|[^\[\]\n]|\[[^\[\]\n]{0,255}+\]){1,255}+)\]\(<?([^\s()<>]{1,600}+)>?\)"
)
_TYPED_ADDRESS: Final = re.compile(
    rf"@[\w.=+-]++(?::\S++)?[:,]?\s++\S|@[a-z0-9_.=+-]++[:,\uff0c\uff1a]?[{_UNSPACED}]"
)
_SEPARATOR: Final = "[:,\N{FULLWIDTH COLON}\N{FULLWIDTH COMMA}\N{IDEOGRAPHIC COMMA}]"
FORMATTED_MAX: Final = 65_536  # characters; a whole event has no more bytes
LABEL_MAX: Final = 255  # characters of a link's label
LABELS_MAX: Final = 16  # pill labels to try when removing a mention from the text


@dataclass(frozen=True)
class Ghosts:
    """The Matrix users that represent agents. Maps each user id to its agent's key."""

    server_name: str
    by_user: Mapping[str, str]
    names: Mapping[str, str] = field(default_factory=dict)  # agent's key to display name

    @classmethod
    def of(cls, server_name: str, localparts: Mapping[str, str]) -> Ghosts:
        """Build from a mapping of localparts to agents' keys."""
        users = {f"@{local}:{server_name}": key for local, key in localparts.items()}
        return cls(server_name, users)

    def localparts(self) -> dict[str, str]:
        """Local part (in lower case) to user id."""
        return {user[1:].partition(":")[0].lower(): user for user in self.by_user}


class Mentioned(NamedTuple):
    """The mentioned ghosts' user ids, in order, and the text with the mention removed."""

    users: tuple[str, ...]
    text: str


def find(content: Mapping[str, Any], body: str, ghosts: Ghosts) -> Mentioned:
    """`body` is the message's text without its reply fallback."""
    pills = _find_pills(content)
    named = _find_named_users(content, body, pills, ghosts)
    users = tuple(dict.fromkeys([user for user in named if user in ghosts.by_user]))
    if not users:
        return Mentioned((), body.strip())
    labels: tuple[str, ...] = ()
    if pills:
        labels = tuple(dict.fromkeys([label.strip() for user, label in pills if user in users]))
    names = tuple(ghosts.names.get(ghosts.by_user[user], "") for user in users)
    return Mentioned(users, _strip_mentions(body, users, labels[:LABELS_MAX], names))


def _find_named_users(
    content: Mapping[str, Any], body: str, pills: list[tuple[str, str]], ghosts: Ghosts
) -> list[str]:
    """Return the user ids that the message addresses. They may include people."""
    linked = [user for user, _ in pills]
    if "m.mentions" in content:
        # A reply lists the quoted author, whoever it is meant for.
        listed = _listed_users(content["m.mentions"])
        reply = bool(content.get("m.relates_to"))
    else:
        listed = linked or _find_in_text(body, ghosts)
        reply = False

    agents = [user for user in listed if user in ghosts.by_user]
    written = [user for user in agents if user in linked or not reply]
    if written:
        return written
    # No listed ghost is certainly meant, so look for a typed `@name`.
    if not listed or (reply and not pills):
        typed = _find_in_text(body, ghosts, typed_only=True)
    else:
        typed = _typed_beside_others(content, body, pills, ghosts)
    if typed:
        return typed
    # What remains in `agents` is listed by a reply, and has no pill.
    if agents and opens_with_person(content, body):
        return []
    return agents


def _typed_beside_others(
    content: Mapping[str, Any], body: str, pills: list[tuple[str, str]], ghosts: Ghosts
) -> list[str]:
    """Find the ghosts that are missing from a list of other users."""
    # FluffyChat makes a pill of `@name?`, but lists a name only if no punctuation follows.
    unlisted = [user for user, label in pills if label.startswith("@") and label != user]
    if not ghosts.by_user.keys().isdisjoint(unlisted):
        return unlisted
    # A typed name counts only as the first word, or before the first pill.
    first_word = len(body.split(maxsplit=1)[0]) if body.startswith("@") else 0
    first_pill = body.find(pills[0][1]) if pills else 0
    typed = _find_in_text(body[: max(first_word, first_pill)], ghosts, typed_only=True)
    if not typed or not pills:
        return typed
    shown = _find_in_text(_TAG.sub(" ", content["formatted_body"]), ghosts, typed_only=True)
    return [user for user in typed if user in shown]  # the room sees only the HTML


def opens_with_person(content: Mapping[str, Any], body: str) -> bool:
    """Whether a message that names no ghost starts with a mention and goes on: `Bob: look`."""
    text = (_MARKDOWN_LINK.sub(r"\1", body) if "](" in body else body).strip()
    bare = text.lstrip("@[")
    if pills := _find_pills(content):
        _, label = pills[0]
        name = label.strip().lstrip("@[")
        if name and bare.startswith(name):
            return any(char.isalnum() for char in bare[len(name) :])
    return _TYPED_ADDRESS.match(text) is not None


def linked_users(content: Mapping[str, Any]) -> list[str]:
    """Return everyone whom a message mentions through `m.mentions` or a pill."""
    return _listed_users(content.get("m.mentions")) + [user for user, _ in _find_pills(content)]


def is_inherited(reply: Mapping[str, Any], quoted: Mapping[str, Any], ghosts: Ghosts) -> bool:
    """Whether a reply mentions ghosts only because its client copied the quoted `m.mentions`."""
    listed = _listed_users(reply.get("m.mentions"))
    agents = {user for user in listed if user in ghosts.by_user}
    copied = agents <= set(linked_users(as_dict(quoted, "content")))
    if not agents or not copied or quoted.get("sender") not in listed:
        return False
    written = [user for user, _ in _find_pills(reply)]
    written += _find_in_text(str(reply.get("body", "")), ghosts)
    return not any(user in ghosts.by_user for user in written)


def fallback_author(body: str) -> str | None:
    """Return the author in the quotation that older clients put in front of a reply."""
    match = _FALLBACK_AUTHOR.match(body)
    return match[1] if match else None


def without_fallback(body: str) -> str:
    """Remove a reply's fallback quotation. A quotation that the person wrote stays."""
    if fallback_author(body) is None:
        return body
    lines = itertools.dropwhile(lambda line: line.startswith(_FALLBACK_LINE), body.split("\n"))
    return "\n".join(lines).lstrip("\n")


def reply_text(content: Mapping[str, Any], body: str) -> str:
    """Like `without_fallback`. Older NeoChat marks only the first line; its HTML shows the end."""
    text = without_fallback(body)
    formatted = content.get("formatted_body")
    if text == body or not isinstance(formatted, str):
        return text
    own = _unescape(_TAG.sub("", formatted.rpartition("</mx-reply>")[2])).strip()
    return own if own and text.rstrip().endswith(f"\n\n{own}") else text


def _listed_users(mentions: object) -> list[str]:
    users = mentions.get("user_ids") if isinstance(mentions, dict) else None
    if not isinstance(users, list):
        return []
    return [user for user in users if isinstance(user, str)]


# ---- pills ----------------------------------------------------------------------------------


# Possessive quantifiers prevent backtracking.
_TAG: Final = re.compile(r"<(/?)([a-z][a-z0-9-]*+)([^<>]*+)>", re.IGNORECASE)
_HREF: Final = re.compile(
    r"""(?<![\w-])href\s*+=\s*+(?:"([^"]*+)"|'([^']*+)'|([^\s"']++))""", re.IGNORECASE
)
_QUOTED: Final = frozenset({"mx-reply", "blockquote"})


def _find_pills(content: Mapping[str, Any]) -> list[tuple[str, str]]:
    """User ids that the formatted text links to outside of quotations, with the links' labels."""
    linked = ((_user_of(href), label) for href, label in list_links(content))
    return [(user, label) for user, label in linked if user is not None]


def list_links(content: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Return the target and label of each link in the formatted text, outside of quotations."""
    formatted = content.get("formatted_body")
    if content.get("format") != "org.matrix.custom.html" or not isinstance(formatted, str):
        return []
    if len(formatted) > FORMATTED_MAX:
        return []
    return list(_parse_links(_strip_comments(formatted)))


def _parse_links(shown: str) -> Iterable[tuple[str, str]]:
    """Yield the target and label of each link outside quotations."""
    quote_depth = 0
    href = None
    label = ""
    end = 0
    for tag in _TAG.finditer(shown):
        closes = tag[1]
        name = tag[2].lower()
        if href is not None:
            label = (label + shown[end : tag.start()])[:LABEL_MAX]
        end = tag.end()
        if name in _QUOTED:
            quote_depth = max(0, quote_depth - 1) if closes else quote_depth + 1
        elif name != "a":
            continue
        elif closes and href is not None:
            yield href, _unescape(label)
            href = None
        elif not closes and quote_depth == 0:
            target = _HREF.search(tag[3])
            href = _unescape(target[target.lastindex or 0]) if target else ""
            label = ""


def _strip_comments(formatted: str) -> str:
    """Remove HTML comments. An unclosed one extends to the end."""
    head, *others = formatted.split("<!--")
    return head + "".join(part.partition("-->")[2] for part in others)


def _unescape(text: str) -> str:
    try:
        return html.unescape(text)
    except ValueError:  # Python refuses to parse a number with thousands of digits
        return text


def _user_of(href: str) -> str | None:
    if match := _MATRIX_TO.match(href):
        return unquote(match[1])
    if match := _MATRIX_URI.match(href):
        return f"@{unquote(match[1])}"
    return None


# ---- names in the text ----------------------------------------------------------------------


def _find_in_text(body: str, ghosts: Ghosts, *, typed_only: bool = False) -> list[str]:
    """Find `@scout`, `@scout:server`, and a leading `scout:` or `scout,`; also by display name.

    `typed_only` requires the `@`, and reads a full user id inside a sentence as a reference.
    """
    if (typed_only and not re.search(_AT, body)) or not ghosts.by_user:
        return []
    by_name = {ghosts.names.get(key, "").lower(): user for user, key in ghosts.by_user.items()}
    by_name |= ghosts.localparts()
    shown = _LINK.sub(" ", _NOT_SPOKEN.sub(" ", _unescape(body))).lstrip()
    name = f"(?P<name>{_any_of(by_name)})"
    pattern = rf"{_BEFORE}{_AT}{name}(?::{re.escape(ghosts.server_name)})?{_AFTER}"
    named = []
    for match in re.finditer(pattern, shown, re.IGNORECASE):
        is_reference = typed_only and match.start() > 0 and ":" in match[0]
        if not is_reference:
            named.append(match["name"])
    front = re.match(rf"{name}(?:[:,](?:\s|$)|{_SEPARATOR}[{_UNSPACED}])", shown, re.IGNORECASE)
    if front and not typed_only:
        named.insert(0, front[1])
    # Case-insensitive matching also accepts letters such as the long s, which name nobody.
    return [by_name[name_typed.lower()] for name_typed in named if name_typed.lower() in by_name]


def _strip_mentions(
    body: str, users: tuple[str, ...], labels: tuple[str, ...], names: tuple[str, ...]
) -> str:
    """Remove mentions at the start and end. One inside a sentence is part of that sentence."""

    def shortened(link: re.Match[str]) -> str:
        user = _user_of(link[2])
        return user.partition(":")[0] if user and user in users else link[0]

    text = (_MARKDOWN_LINK.sub(shortened, body) if "](" in body else body).strip()
    first, further, last = _address_patterns(users, labels, names)
    quotation = _OWN_QUOTATION.match(text)
    start = quotation.end() if quotation else 0
    match = first.match(text, start)
    if match is None:
        trailing = last.search(text, max(0, len(text) - 2 * LABEL_MAX))
        if trailing:
            return text[: trailing.start()].rstrip(", \n") or text
    end = start
    while match:
        end = match.end()
        match = further.match(text, end)
    stripped = text[:start] + text[end:]
    return stripped or text  # a message that is only a mention keeps it


@functools.lru_cache(maxsize=64)
def _address_patterns(
    users: tuple[str, ...], labels: tuple[str, ...], names: tuple[str, ...]
) -> tuple[re.Pattern[str], ...]:
    """Return patterns for the first mention, for those that follow it, and for a trailing one."""
    bare = {user[1:].partition(":")[0] for user in users}
    bare |= {name for name in labels + names if name}
    typed = _any_of({*users, *(f"@{name}" for name in bare), *(f"@[{name}]" for name in bare)})
    typed += "|\N{FULLWIDTH COMMERCIAL AT}" + f"(?:{_any_of(bare)})"
    certain = f"{typed}|(?-i:{_any_of(labels)})"
    server = _any_of({user.partition(":")[2] for user in users})
    # A bare name needs its colon: `scout ahead` may be the request itself.
    punctuated = rf"(?:{typed}|{_any_of(bare)})(?!:(?:{server}))(?:\s*+{_SEPARATOR}\s*|$)"
    # With only one ghost, an unpunctuated repeat of its pill's label is part of the text.
    further = certain if len(users) > 1 else typed
    unspaced = rf"(?=\w)(?=[{_UNSPACED}])"

    def leading(mention: str) -> str:
        return rf"(?:{mention})\s++(?![:,]\s)|{punctuated}|(?:{mention}){unspaced}"

    patterns = (
        leading(certain),
        leading(further),
        rf"(?:(?<=\s)(?:{certain})|(?<=[{_UNSPACED}\uff0c])(?:{typed})):?$",
    )
    return tuple(re.compile(pattern, re.IGNORECASE) for pattern in patterns)


def _any_of(names: Iterable[str]) -> str:
    """Return a pattern that tries longer names first. Without names, it never matches."""
    longest_first = sorted(filter(None, names), key=len, reverse=True)
    return "|".join(map(re.escape, longest_first)) or "(?!)"
