"""Parse what follows `!issue`: numbers or links, and perhaps a colon and instructions. No I/O."""

import re
from typing import Final, NamedTuple

from corral.core.chat.grammar import parse_message
from corral.core.wire.issues import NUMBERS_MAX
from corral.core.wire.values import NUMBER_MAX

USAGE: Final = (
    "Nothing was started. Write the issues' numbers or links, and any instructions after a colon: "
    "`!issue 12 15: add tests`. `!issues` lists the tasks."
)
TOO_MANY: Final = f"Nothing was started, because `!issue` takes at most {NUMBERS_MAX} issues."

_SEPARATOR: Final = re.compile(r"(?:[\s,;&\uff0c\u3001]++|and\b)*+", re.IGNORECASE)
_NUMBER: Final = re.compile(r"#?(?P<number>[0-9]{1,10}+)")
_LINK: Final = re.compile(
    r"<?https?://(?P<repository>[^\s<>,?#]{1,400}?)(?:/-)?/(?:issues|work_items)/"
    r"(?P<number>[0-9]{1,10}+)/?(?:[?#][^\s<>,:]*+)?>?",
    re.IGNORECASE,
)
_END: Final = re.compile(r"[.!]?\s*+\Z|[:\uff1a]")


class Reference(NamedTuple):
    """An issue as it was written. Only a link has a `repository`, which is its host and path."""

    number: int
    repository: str = ""

    def may_be_in(self, repository_url: str) -> bool:
        address = repository_url.partition("://")[2].rstrip("/")
        return not self.repository or self.repository.casefold() == address.casefold()


class Arguments(NamedTuple):
    references: tuple[Reference, ...]
    instructions: str


def parse_command(message: str) -> Arguments | str:
    """Return the arguments of a whole `!issue` message, or the Markdown that says what is wrong."""
    text = parse_message(message).calls[-1].argument
    references: dict[Reference, None] = {}
    position = 0
    while True:
        separator = _SEPARATOR.match(text, position)
        start = separator.end() if separator else position
        if end := _END.match(text, start):
            break
        match = _NUMBER.match(text, start) or _LINK.match(text, start)
        is_joined = bool(references) and start == position
        if match is None or is_joined or not 1 <= int(match["number"]) <= NUMBER_MAX:
            return USAGE
        references[Reference(int(match["number"]), match.groupdict().get("repository", ""))] = None
        if len(references) > NUMBERS_MAX:
            return TOO_MANY
        position = match.end()
    if not references:
        return USAGE
    return Arguments(tuple(references), text[end.end() :].strip())
