"""Shorten the chat agent's history, and name the files that leave it."""

import re

HISTORY_MAX_CHARS = 32_000
LONG_MESSAGE_CHARS = 8_000  # from here on, pasted text counts as a file
CAPTION_MAX_CHARS = 500  # what the history keeps of a message whose file it drops

# The keys are "turn", "user" and "assistant". "reply" (if notes were added), "usage" and
# "read" ("all" or "part" of the message) may follow.
Exchange = dict[str, str]

_FILE = re.compile(r"^\[Attached file ([^\n`]+)\]\n.*?\n\[End of \1\]$", re.DOTALL | re.MULTILINE)
_DROPPED = "[You can no longer see the rest of this message or its files. Do not guess.]"


def find_files(history: list[Exchange]) -> dict[str, str]:
    """Map the text of each file and each long message to what a note calls it."""
    names: dict[str, str] = {}
    for exchange in history:
        user = exchange["user"]
        files = {file[0]: f"the earlier file `{file[1]}`" for file in _FILE.finditer(user)}
        if not files and (len(user) >= LONG_MESSAGE_CHARS or exchange.get("read") == "part"):
            files[user] = "an earlier long message"
        names |= files
    return names


def drop_files(exchange: Exchange) -> Exchange:
    """Keep only the question and the answer."""
    if not find_files([exchange]):
        return exchange
    caption = exchange["user"].partition("[Attached file ")[0][:CAPTION_MAX_CHARS].rstrip()
    return exchange | {"user": f"{caption}\n\n{_DROPPED}", "read": "all"}


def count_chars(history: list[Exchange]) -> int:
    return sum(len(old["user"]) + len(old["assistant"]) for old in history)


def trim(history: list[Exchange]) -> None:
    """Limit all but the newest exchange. A file that cannot stay takes nothing with it."""
    for index in reversed(range(len(history) - 1)):
        if find_files([history[index]]) and count_chars(history[index:-1]) > HISTORY_MAX_CHARS:
            history[index] = drop_files(history[index])
    while count_chars(history[:-1]) > HISTORY_MAX_CHARS:
        del history[0]


def describe_loss(note: str, before: list[Exchange], after: list[Exchange]) -> list[str]:
    """Return the note if a file has left the history. That happens once for each file."""
    kept = find_files(after)
    lost = [name for text, name in find_files(before).items() if text not in kept]
    if not lost:
        return []
    return [note.format(" and ".join(dict.fromkeys(lost)))]
